//! Runs the commands that involve other workers or the node's configuration, as tasks. Their
//! handlers belong to the node ([`Node::run_command`]).

use std::pin::pin;

use ringfort_commands::table::{Command, Flags, NodeCommand, OwnedCommand};
use ringfort_server::{ConnectionId, Flow, Role, audit};

use crate::client::Client;
use crate::node::Node;
use crate::worker::{Connection, Worker};

/// Starts a task for a connection's node-wide command, such as INFO or FLUSHALL.
pub fn start<N: Node>(
    worker: &mut Worker<N>,
    index: ConnectionId,
    connection: &mut Connection<N>,
    which: NodeCommand,
    command: &Command,
) -> Flow {
    // These commands have no keys, but cluster mode forbids them, which `check_slots` enforces.
    if matches!(which, NodeCommand::Swapdb | NodeCommand::Replicaof | NodeCommand::Failover)
        && let Err(error) =
            worker.check_slots(std::iter::once(*command), connection.session().caller)
    {
        return worker.reject(connection, command.spec, error);
    }
    let command = OwnedCommand::from(*command);

    // As for every write, the CLIENT TRACKING invalidations of its changes follow its reply.
    if command.spec.flags.contains(Flags::WRITE) {
        connection.hold_invalidations();
    }
    worker.start_task(index, connection, move |client| async move {
        let reply = run(client.clone(), which, command).await;
        // If a failover may undo the command, an UNCOMMITTED error replaces its reply.
        client.uncommitted_error().unwrap_or(reply)
    })
}

/// Runs a node-wide command such as INFO or FLUSHALL, records it in the statistics, and returns its
/// encoded reply.
pub async fn run<N: Node>(client: Client<N>, which: NodeCommand, command: OwnedCommand) -> Vec<u8> {
    let started = ringfort_net::Ticks::now();
    let id = client.id;
    let worker = client.worker.clone();
    let run = pin!(N::run_command(client.clone(), which, &command.args));
    let (reply, failed) = match audit::run(&client, &command.get(), run).await {
        Ok(reply) => (reply, false),
        Err(error) => {
            // The command came from this node's primary or its AOF. The node must learn of the
            // failure, because it may have to end the link or the load.
            if client.caller.is_primary && !client.caller.is_script {
                let note = |worker: &mut Worker<N>| worker.note_primary_error(command.spec, &error);
                // Inside a transaction or script, handling the error must not log writes or serve
                // blocked clients before that ends.
                match client.inside {
                    true => worker.borrow_mut().as_part_of_unit(note),
                    false => note(&mut worker.borrow_mut()),
                }
            }
            (client.error(error), true)
        }
    };
    let mut worker = worker.borrow_mut();
    let clock = worker.server_mut().clock_mut();
    match which {
        // As for BLPOP, the time for which the client was blocked is not execution time.
        NodeCommand::Wait | NodeCommand::Waitaof => clock.start_timing(),
        _ => clock.time_since(started),
    }
    worker.count_answered(&command.get(), id, failed, reply.len());
    reply
}
