//! Runs a share of the replication stream that the link's worker has handed to this one
//! ([`ringfort_replication::apply`]).

use ringfort_commands::table::{Command, Handler};
use ringfort_resp::{Batch, Limits, Parser};

use crate::admission::Permit;
use crate::execute::Context;
use crate::node::Node;
use crate::worker::Worker;

impl<N: Node> Worker<N> {
    /// Runs `commands` from the primary, in RESP, and discards their replies. Their stripes must be
    /// locked.
    ///
    /// # Panics
    /// Unless all of them are complete, known key commands.
    pub fn apply_commands(&mut self, context: Context, mut commands: &[u8]) {
        const BATCH_COMMANDS: usize = 64;
        let limits = Limits { bulk_bytes_max: usize::MAX, authenticated: true };
        let (mut batch, mut prepared, mut replies) = (Batch::default(), Vec::new(), Vec::new());
        while !commands.is_empty() {
            batch.clear();
            prepared.clear();
            let (span, _) = Parser::default().parse(commands, &limits, BATCH_COMMANDS, &mut batch);
            assert!(span > 0, "the link has parsed these commands");
            self.prepare_pipeline(context.database, &batch, commands, &mut prepared, |_| {});
            self.server_mut().clock_mut().start_timing();
            for (at, prepared) in prepared.iter().enumerate() {
                let spec = prepared.spec.expect("the link has looked up this command");
                let Handler::Keys(handler) = spec.handler else { panic!("not a key command") };
                let command = Command { spec, args: batch.args(at, commands) };
                let mut admitted = Permit::OF_NODE.admit(command, handler, context);
                admitted.first = prepared.first_key_of(&command);
                replies.clear();
                self.run_admitted(&admitted, &mut replies);
            }
            commands = &commands[span..];
        }
    }
}
