//! QUORUM FORCE, FORGET and LEAVE: an operator's control over synchronous replication.

use ringfort_commands::table::NodeCommand;
use ringfort_replication::synchronous::{ForgetError, MemberId, Words};
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;
use ringfort_server::Client;

use crate::Context;
use crate::synchronous::driver::step;

/// Runs a subcommand of QUORUM, and returns the encoded reply. `which` must be one of them.
pub async fn run(
    client: &Client<impl Context>,
    which: NodeCommand,
    args: &Args<'_>,
) -> Result<Vec<u8>, Error> {
    let cx = &client.worker;
    if !cx.borrow().replication().shared.synchronous.is_member() {
        return Err(Error::new("ERR This node does not replicate synchronously"));
    }
    match which {
        NodeCommand::QuorumForce => {
            if !step(cx, |machine, facts| machine.handle_force(facts)).await {
                return Err(Error::new("ERR This node is not a primary that lacks a quorum"));
            }
            if let Some(error) =
                cx.borrow().replication().shared.synchronous.machine().store_error()
            {
                return Err(Error::text(format!("ERR Can't force a quorum: {error}")));
            }
            ringfort_server::warning!(
                "QUORUM FORCE: writes that only other members have are given up"
            );
        }
        NodeCommand::QuorumForget => {
            let id = MemberId::decode(args.at(2));
            let forgotten =
                step(cx, |machine, _| machine.handle_forget(id.ok_or(ForgetError::Unknown)?));
            forgotten.await.map_err(|error| Error::text(format!("ERR Can't forget: {error}")))?;
        }
        NodeCommand::QuorumLeave => {
            if !step(cx, |machine, _| machine.handle_leave()).await {
                return Err(Error::new("ERR Only a replica can leave its shard"));
            }
        }
        _ => unreachable!("not a QUORUM command"),
    }
    Ok(client.reply(|reply| reply.ok()))
}
