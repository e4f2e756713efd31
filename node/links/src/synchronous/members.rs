//! Requests between the members of a shard. They are `REPLCONF ringfort-member` commands on the
//! client port, so they use the replication credentials and TLS settings.

use std::sync::Arc;

use ringfort_config::Config;
use ringfort_replication::synchronous::{Address, Ask, Reply, Request, Words};
use ringfort_resp::error::Error;
use ringfort_resp::{RemoteError, Value};
use ringfort_server::outgoing::{Target, ask};
use ringfort_server::{Connection, ConnectionId, Flow, Handle, start_task};

use crate::Context;
use crate::link::target_of;
use crate::requests::host_of;
use crate::synchronous::driver::{step_locked, with_facts};

pub const OPTION: &str = "ringfort-member";

const TIMEOUT_MS: u64 = 2000;

/// Returns the address at which other members reach this node. The host is known only if it is
/// configured.
pub fn own_address(config: &Config) -> Address {
    let (replication, cluster) = (&config.replication, &config.cluster);
    let is_tls = config.tls.tls_replication;
    let mut announced = vec![(&replication.replica_announce_ip, replication.replica_announce_port)];
    if cluster.cluster_enabled {
        let port =
            if is_tls { cluster.cluster_announce_tls_port } else { cluster.cluster_announce_port };
        announced.push((&cluster.cluster_announce_ip, port));
    }
    let host = announced.iter().map(|(host, _)| host.to_string()).find(|host| !host.is_empty());
    let port = announced.iter().map(|(_, port)| *port).find(|port| *port != 0);
    Address::new(&host.unwrap_or_default(), port.unwrap_or(config.port_or_other(is_tls)))
}

/// Sends a request and waits for its reply. The error describes the failure.
pub async fn send(
    cx: &Handle<impl Context>,
    to: &Address,
    request: &Request,
) -> Result<Reply, String> {
    let target = target_of(&*cx.borrow(), to.host().to_owned(), to.port());
    let (target, text) = (Target { skips_backoff: true, ..target }, request.encode());
    let command = [&b"REPLCONF"[..], OPTION.as_bytes(), text.as_bytes()];
    match ask(cx, &target, command, TIMEOUT_MS).await.map_err(|error| error.to_string())? {
        Value::Bulk(text) => Reply::decode(&text).ok_or_else(|| "an invalid reply".to_owned()),
        Value::Error(text) if RemoteError::of(&text) == RemoteError::UnknownReplconfOption => {
            Ok(Reply::Asynchronous)
        }
        Value::Error(text) => Err(String::from_utf8_lossy(&text).into_owned()),
        _ => Err("an invalid reply".to_owned()),
    }
}

/// Answers the request in `text`.
pub fn answer<C: Context>(
    cx: &mut C,
    index: ConnectionId,
    connection: &mut Connection<C>,
    text: &[u8],
) -> Result<Flow, Error> {
    let mut request = Request::decode(text).ok_or(Error::SYNTAX)?;
    if connection.last_command() == "exec" || !connection.kind().is_client() {
        return Err(Error::new("ERR Command not allowed inside a transaction"));
    }
    match &mut request.ask {
        Ask::Status => {
            let reply = with_facts(cx, |machine, facts| machine.reply(&request, facts));
            connection.reply().bulk(reply.encode().as_bytes());
            return Ok(Flow::Next);
        }
        Ask::Join(join) => {
            if !join.address.is_known() {
                join.address = Address::new(host_of(connection), join.address.port());
            }
            // The replica may have used a name that always points at the current primary.
            let own = own_address(cx.config());
            if own.is_known() {
                join.primary = own;
            }
        }
        Ask::Promise(_) => {}
    }
    let shared = Arc::clone(&cx.replication().shared);
    Ok(start_task(cx, index, connection, |client| async move {
        let _alone = shared.role_changes.lock().await;
        step_locked(&client.worker, |machine, facts| machine.handle_request(&request, facts)).await;
        let answer = with_facts(&*client.worker.borrow(), |it, facts| it.reply(&request, facts));
        client.reply(|reply| reply.bulk(answer.encode().as_bytes()))
    }))
}
