//! REPLICAOF, WAIT, WAITAOF and ROLE.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_commands::table::NodeCommand;
use ringfort_persistence::append_only::progress::await_sync;
use ringfort_replication::failover::REPLICAOF_REFUSED;
use ringfort_resp::args::OwnedArgs;
use ringfort_resp::error::Error;
use ringfort_resp::text::number;
use ringfort_server::{Client, Unblock, audit, lock};

use crate::ack::{replicas_at, replicas_synced_at, request_acks};
use crate::failover::is_failing_over;
use crate::role::{Follow, follow_locked, retry_if_stuck};
use crate::{Context, NextAck, next_ack, restart};

/// Runs REPLICAOF, FAILOVER, WAIT, WAITAOF or ROLE, and returns the encoded reply. Panics if
/// `which` is another command.
pub async fn run(
    client: &Client<impl Context>,
    which: NodeCommand,
    args: &OwnedArgs,
) -> Result<Vec<u8>, Error> {
    match which {
        NodeCommand::Replicaof => replica_of(client, args).await,
        NodeCommand::Failover => crate::failover::command(client, args).await,
        NodeCommand::Wait => wait(client, args).await,
        NodeCommand::Waitaof => wait_for_disks(client, args).await,
        NodeCommand::Role => Ok(role(client)),
        _ => unreachable!("not a replication command"),
    }
}

/// Handles `REPLICAOF host port`, which makes this node a replica, and `REPLICAOF NO ONE`, which
/// promotes it.
async fn replica_of<C: Context>(client: &Client<C>, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let args = args.args();
    let shared = Arc::clone(&client.worker.borrow().replication().shared);
    if is_failing_over(&*client.worker.borrow()) {
        return Err(REPLICAOF_REFUSED);
    }
    let sender =
        client.with_connection(|_, connection| audit::sender(connection)).unwrap_or_default();
    if args.is(1, "no") && args.is(2, "one") {
        restart::end(&mut *client.worker.borrow_mut());
        let was_replica = shared.history.restrictions.shows_replica();
        if !crate::become_primary_if_consistent(&client.worker).await {
            return Err(INCONSISTENT);
        }
        if was_replica {
            ringfort_server::event!(
                Role,
                Notice,
                "This node is now a primary, as requested by the client '{sender}'"
            );
        }
        return Ok(client.reply(|reply| reply.ok()));
    }
    if client.with_connection(|_, connection| !connection.kind().is_client()) == Some(true) {
        return Err(Error::new("ERR Command is not valid when client is a replica."));
    }
    let port = number::int32(args.at(2)).ok().and_then(|port| u16::try_from(port).ok());
    let port = port.ok_or(Error::new("ERR Invalid master port"))?;
    let host = String::from_utf8_lossy(args.at(1)).into_owned();
    // An earlier REPLICAOF NO ONE may still be waiting for a script. Take the lock before
    // comparing, or this command could be ignored and the node then promoted.
    let _role_lock = shared.role_changes.lock().await;
    let link = shared.follower().report().clone();
    let is_same = link.host.eq_ignore_ascii_case(&host) && link.port == port;
    // Repeating the command on a replica that has given up makes it retry.
    if shared.history.restrictions.shows_replica() && is_same && link.refused.is_none() {
        if retry_if_stuck(&client.worker).await {
            return Ok(client.reply(|reply| reply.ok()));
        }
        ringfort_server::notice!(
            "Ignoring REPLICAOF, because this node already follows that primary"
        );
        return Ok(client.reply(|reply| reply.simple("OK Already connected to specified master")));
    }
    ringfort_server::event!(
        Role,
        Notice,
        "This node is now a replica of {host}:{port}, as requested by the client '{sender}'"
    );
    follow_locked(&client.worker, host, port, Follow::Plain).await;
    Ok(client.reply(|reply| reply.ok()))
}

/// `WAIT numreplicas timeout`: waits for replicas to acknowledge the connection's writes, and
/// replies with how many have. If the connection has written anything, this waits for the current
/// end of the replication log, because per-connection offsets are not recorded. Every WAIT that
/// blocks appends its own GETACK.
async fn wait(client: &Client<impl Context>, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let args = args.args();
    let cx = &client.worker;
    if cx.borrow().history().is_replica() {
        return Err(Error::new(
            "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a replica is \
             configured to be writable (which is not the default) writes to replicas are just local and are not \
             propagated.",
        ));
    }
    let wanted = number::integer(args.at(1))?;
    let timeout_ms = timeout_ms(args.at(2), client.now)?;
    let count = acknowledged(client, timeout_ms, |cx, offset| {
        let count = replicas_at(cx, offset);
        (count, count as i64 >= wanted)
    });
    let count = count.await?;
    Ok(client.reply(|reply| reply.int(count as i64)))
}

/// `WAITAOF numlocal numreplicas timeout`: waits until the connection's writes are synced to the
/// replicas' AOFs, and to the local AOF if `numlocal` is 1.
async fn wait_for_disks(client: &Client<impl Context>, args: &OwnedArgs) -> Result<Vec<u8>, Error> {
    let args = args.args();
    let local = number::integer(args.at(1))?;
    if !(0..=1).contains(&local) {
        return Err(Error::new("ERR value is out of range, value must between 0 and 1"));
    }
    let wanted = number::integer(args.at(2))?;
    if wanted < 0 {
        return Err(Error::new("ERR value is out of range, must be positive"));
    }
    let timeout_ms = timeout_ms(args.at(3), client.now)?;
    let shared = Arc::clone(&client.worker.borrow().replication().shared);
    if shared.history.is_replica() {
        return Err(Error::new(
            "ERR WAITAOF cannot be used with replica instances. Please also note that writes to replicas are just local \
             and are not propagated.",
        ));
    }
    let has_aof = || client.worker.borrow().config().persistence.appendonly;
    let no_aof =
        Error::new("ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.");
    if local > 0 && !has_aof() {
        return Err(no_aof);
    }
    let (is_synced, count) = acknowledged(client, timeout_ms, |cx, offset| {
        await_sync(cx);
        let is_synced = shared.persistence.aof().synced() >= Some(offset);
        if local > 0 && !is_synced {
            shared.persistence.aof().hurry();
        }
        let count = replicas_synced_at(cx, offset);
        let is_aof_disabled = local > 0 && !cx.config().persistence.appendonly;
        let is_enough = (is_synced || local == 0) && count as i64 >= wanted;
        ((is_synced, count), is_enough || is_aof_disabled)
    })
    .await?;
    if local > 0 && !has_aof() {
        return Err(no_aof);
    }
    Ok(client.reply(|reply| {
        reply.array(2);
        reply.int(i64::from(is_synced));
        reply.int(count as i64);
    }))
}

fn timeout_ms(text: &[u8], now_ms: i64) -> Result<u64, Error> {
    let timeout_ms = number::parse_integer(text)
        .ok_or(Error::new("ERR timeout is not an integer or out of range"))?;
    if timeout_ms > i64::MAX - now_ms {
        return Err(Error::new("ERR timeout is out of range"));
    }
    u64::try_from(timeout_ms).map_err(|_| Error::new("ERR timeout is negative"))
}

/// Blocks a WAIT or WAITAOF until the connection's writes are sufficiently acknowledged, or for
/// `timeout_ms` (0: no timeout), and returns the last result of `check`. `check` takes the log
/// offset to reach, and returns the current result and whether it is sufficient. Never blocks in a
/// transaction. Fails after CLIENT UNBLOCK ERROR, or if this node becomes a replica.
async fn acknowledged<C: Context, T>(
    client: &Client<C>,
    timeout_ms: u64,
    check: impl Fn(&mut C, u64) -> (T, bool),
) -> Result<T, Error> {
    let cx = &client.worker;
    let wrote = client.with_connection(|_, connection| connection.has_written()).unwrap_or(false);
    let target = {
        let mut cx = cx.borrow_mut();
        cx.publish_propagated();
        // All of this connection's writes have been answered, so they are in the log.
        if wrote { cx.history().log.end() } else { 0 }
    };
    let (found, is_enough) = check(&mut *cx.borrow_mut(), target);
    if is_enough || client.inside {
        return Ok(found);
    }
    let now_ms = ringfort_net::clock::monotonic_us() / 1000;
    let deadline_ms = (timeout_ms > 0).then(|| now_ms.saturating_add(timeout_ms));
    request_acks(&mut *cx.borrow_mut());
    loop {
        let acked = next_ack(cx, deadline_ms);
        let (found, is_enough) = check(&mut *cx.borrow_mut(), target);
        let call = acked.as_ref().map(NextAck::call);
        let ended = client.with_connection(|cx, connection| {
            connection.end_blocking();
            if let Some(call) = call {
                connection.block_on(call);
            }
            let is_replica = cx.history().is_replica();
            if is_replica {
                connection.close_after_reply();
            }
            match connection.take_unblocked() {
                Some(Unblock::Error) => Some(Err(Error::UNBLOCKED)),
                Some(Unblock::Timeout) => Some(Ok(())),
                Some(Unblock::RoleChanged) => Some(Err(Error::ROLE_CHANGED)),
                None if is_replica => Some(Err(Error::ROLE_CHANGED)),
                None if is_enough => Some(Ok(())),
                None => None,
            }
        });
        // The client may have disconnected.
        match (ended.unwrap_or(Some(Ok(()))), acked) {
            (None, Some(acked)) => {
                client.close_if_ended();
                acked.arrives().await;
            }
            (ended, _) => {
                client.with_connection(|_, connection| connection.end_blocking());
                return ended.unwrap_or(Ok(())).map(|()| found);
            }
        }
    }
}

/// Returns the reply to ROLE.
fn role(client: &Client<impl Context>) -> Vec<u8> {
    let cx = client.worker.borrow();
    let shared = &cx.replication().shared;
    let offset = shared.history.log.end() as i64;
    if shared.history.restrictions.shows_replica() {
        let follower = shared.follower();
        let link = follower.report();
        return client.reply(|reply| {
            reply.array(5);
            reply.text("slave");
            reply.text(&link.host);
            reply.int(i64::from(link.port));
            reply.text(follower.state().word());
            reply.int(if follower.is_up() { offset } else { -1 });
        });
    }
    let replicas = shared.online();
    client.reply(|reply| {
        reply.array(3);
        reply.text("master");
        reply.int(offset);
        reply.array(replicas.len());
        for replica in &replicas {
            reply.array(3);
            reply.text(&lock(&replica.address));
            reply.text(&replica.port.load(Relaxed).to_string());
            reply.text(&replica.ack.load(Relaxed).to_string());
        }
    })
}

/// The error for commands that are refused because this replica's data matches no offset of its
/// primary's stream.
pub const INCONSISTENT: Error = Error::new(
    "MASTERDOWN This replica has applied only a part of its master's last writes, and needs a full sync.",
);
