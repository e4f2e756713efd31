//! QUORUM FORCE, FORGET and LEAVE: an operator's control over synchronous replication.

use ringfort_commands::table::NodeCommand;
use ringfort_replication::synchronous::{ForgetError, MemberId, Words};
use ringfort_resp::args::Args;
use ringfort_resp::error::Error;

use crate::replication::synchronous::driver::step;
use crate::worker::Client;

pub async fn run(client: &Client, which: NodeCommand, args: &Args<'_>) -> Result<Vec<u8>, Error> {
    let worker = &client.worker;
    if !worker.borrow().node().shared.synchronous.is_member() {
        return Err(Error::new("ERR This node does not replicate synchronously"));
    }
    match which {
        NodeCommand::QuorumForce => {
            if !step(worker, |machine, facts| machine.handle_force(facts)).await {
                return Err(Error::new("ERR This node is not a primary that lacks a quorum"));
            }
            if let Some(error) = worker.borrow().node().shared.synchronous.machine().store_error() {
                return Err(Error::text(format!("ERR Can't force a quorum: {error}")));
            }
            ringfort_server::warning!(
                "QUORUM FORCE: writes that only other members have are given up"
            );
        }
        NodeCommand::QuorumForget => {
            let id = MemberId::decode(args.at(2));
            let forgotten =
                step(worker, |machine, _| machine.handle_forget(id.ok_or(ForgetError::Unknown)?));
            forgotten.await.map_err(|error| Error::text(format!("ERR Can't forget: {error}")))?;
        }
        NodeCommand::QuorumLeave => {
            if !step(worker, |machine, _| machine.handle_leave()).await {
                return Err(Error::new("ERR Only a replica can leave its shard"));
            }
        }
        _ => unreachable!("not a QUORUM command"),
    }
    Ok(client.reply(|reply| reply.ok()))
}
