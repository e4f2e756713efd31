//! Runs commands from a primary or an AOF that belong to no connection. Their replies are dropped.

use ringfort_commands::table::{Command, Handler, Needs, OwnedCommand};
use ringfort_server::monitor;

use crate::admission::Permit;
use crate::client::Client;
use crate::execute::CommandContext;
use crate::node::Node;
use crate::prepare::Prepared;
use crate::worker::{Worker, WorkerHandle};
use crate::{node_commands, transaction};

/// What MONITOR shows in place of a client's address.
const MONITOR_LABEL: &str = "replay";

impl<N: Node> Worker<N> {
    /// Runs a key command whose stripes are locked and whose values are loaded. `reply` is scratch space.
    #[inline]
    pub fn apply_command(
        &mut self,
        context: CommandContext,
        command: Command,
        prepared: &Prepared,
        reply: &mut Vec<u8>,
    ) {
        let Handler::Keys(handler) = command.spec.handler else { panic!("not a key command") };
        reply.clear();
        self.show_applied(context.database, &command);
        let mut admitted = Permit::OF_NODE.admit(command, handler, context);
        admitted.first = prepared.first_key_of(&command);
        self.run_admitted(&admitted, reply);
    }

    #[inline]
    fn show_applied(&mut self, database: usize, command: &Command) {
        if self.server().has_monitors() {
            let mut line = Vec::new();
            monitor::write_line(&mut line, database, MONITOR_LABEL, command);
            self.server_mut().tell_monitors(&line);
        }
    }
}

/// Runs commands that need a task, such as scripts or FLUSHALL, as one atomic unit.
pub async fn apply_unit<N: Node>(
    worker: &WorkerHandle<N>,
    context: CommandContext,
    mut commands: Vec<OwnedCommand>,
) {
    let client = Client::without_connection(worker, context);
    if let [only] = &commands[..]
        && let Handler::Node(which) = only.spec.handler
    {
        worker.borrow_mut().show_applied(context.database, &only.get());
        if only.spec.needs == Needs::Channel {
            return worker.borrow_mut().apply_publish(&only.get(), context.client);
        }
        return drop(node_commands::run(client, which, commands.remove(0)).await);
    }
    let label = worker.borrow().server().has_monitors().then(|| MONITOR_LABEL.into());
    transaction::apply(client, commands, label).await;
}
