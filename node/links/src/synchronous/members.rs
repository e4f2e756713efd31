//! Requests between the members of a shard. They are `REPLCONF ringfort-member` commands on the
//! client port, so they use the replication credentials and TLS settings.

use std::sync::Arc;

use ringfort_config::Config;
use ringfort_replication::synchronous::{
    Address, Ask, Heartbeat, JoinRequest, Reply, Request, Words,
};
use ringfort_resp::error::Error;
use ringfort_resp::{RemoteError, Value};
use ringfort_server::outgoing::{Target, ask};
use ringfort_server::tasks::on_all_workers;
use ringfort_server::{Connection, ConnectionId, Flow, Handle, start_task};

use crate::Context;
use crate::failover::is_failing_over;
use crate::link::target_of;
use crate::requests::host_of;
use crate::role::{Follow, follow_locked};
use crate::synchronous::driver::{step_locked, with_facts};

/// The REPLCONF option that carries a request.
pub const OPTION: &str = "ringfort-member";

/// How long a member waits for the reply to a request.
const TIMEOUT_MS: u64 = 2000;

/// Returns the address at which other members reach this node. The host is known only if it is
/// configured.
pub fn own_address(config: &Config) -> Address {
    let replication = &config.replication;
    let cluster = &config.cluster;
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
    let mut request = request.clone();
    if let Ask::Heartbeat(heartbeat) = &mut request.ask {
        // The membership may have this node's address from before a restart, so send the current
        // one.
        heartbeat.address = own_address(cx.borrow().config());
    }
    let target = target_of(&*cx.borrow(), to.host().to_owned(), to.port());
    let target = Target { skips_backoff: true, ..target };
    let text = request.encode();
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
    if let Ask::Join(JoinRequest { address, .. }) | Ask::Heartbeat(Heartbeat { address, .. }) =
        &mut request.ask
        && !address.is_known()
    {
        *address = Address::new(host_of(connection), address.port());
    }
    match &mut request.ask {
        Ask::Status | Ask::Heartbeat(_) => {
            let (reply, follows) = with_facts(cx, |machine, facts| {
                machine.handle_request(&request, facts);
                (machine.reply(&request, facts), machine.should_follow(&request, facts))
            });
            connection.reply().bulk(reply.encode().as_bytes());
            if follows {
                let handle = cx.task_handle();
                cx.spawn(async move { follow_elected(&handle, request).await });
            }
            return Ok(Flow::Next);
        }
        Ask::Join(join) => {
            // The replica may have used a name that always points at the current primary. That name
            // does not identify this node, so its announced address replaces it.
            let own = own_address(cx.config());
            if own.is_known() {
                join.primary = own;
            }
        }
        Ask::Promise(_) => {}
    }
    let shared = Arc::clone(&cx.replication().shared);
    Ok(start_task(cx, index, connection, |client| async move {
        let _role_lock = shared.role_changes.lock().await;
        step_locked(&client.worker, |machine, facts| machine.handle_request(&request, facts)).await;
        let answer =
            with_facts(&*client.worker.borrow(), |machine, facts| machine.reply(&request, facts));
        client.reply(|reply| reply.bulk(answer.encode().as_bytes()))
    }))
}

/// Follows the sender of a heartbeat. A former primary disconnects its clients, as a sentinel
/// would.
async fn follow_elected(cx: &Handle<impl Context>, request: Request) {
    let shared = Arc::clone(&cx.borrow().replication().shared);
    let _role_lock = shared.role_changes.lock().await;
    let Ask::Heartbeat(Heartbeat { address, .. }) = &request.ask else { return };
    if is_failing_over(&*cx.borrow())
        || !with_facts(&*cx.borrow(), |machine, facts| machine.should_follow(&request, facts))
    {
        return;
    }
    ringfort_server::event!(
        Role,
        Notice,
        "Following {address}, which the shard has elected as its primary"
    );
    let was_primary = !shared.history.restrictions.shows_replica();
    // The clients' waiting reads would otherwise run on a replica, and could return stale data.
    if was_primary {
        on_all_workers(cx, close_clients).await;
    }
    follow_locked(cx, address.host().to_owned(), address.port(), Follow::Plain).await;
    if was_primary {
        step_locked(cx, |machine, facts| machine.handle_replaced_as_primary(facts.now_ms)).await;
    }
}

/// Closes each client after its pending replies. Sentinels and members stay connected.
fn close_clients<C: Context>(cx: &mut C) {
    let is_closed = |connection: &Connection<C>| {
        connection.kind().is_client()
            && !connection.session().is_sentinel()
            && connection.last_command() != "replconf"
    };
    let connections = cx.server().connections().iter();
    let closed: Vec<_> = connections
        .filter(|(_, connection)| is_closed(connection))
        .map(|(index, _)| index)
        .collect();
    for index in closed {
        if let Some(connection) = cx.server_mut().connection(index) {
            connection.close_after_reply();
        }
        cx.server_mut().list_dirty(index);
    }
}
