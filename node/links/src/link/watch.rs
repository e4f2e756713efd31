//! The periodic checks of the connections to the primary: keepalives, timeouts, and whether the
//! replica is stalled.

use std::sync::atomic::Ordering::Relaxed;

use ringfort_replication::replica::{Keepalive, LinkFacts};
use ringfort_server::Connection;
use ringfort_server::input::INPUT_PAUSE_BYTES;

use crate::Context;
use crate::link::closing::has_open_link;
use crate::link::follower::{tick_follower, update_follower};
use crate::link::incoming::{buffer_bytes_max, incoming};
use crate::link::{PrimaryLink, has_pending_commands, push_ack};

/// Periodically sends acknowledgements or keepalives to the primary, and closes a link that has
/// timed out.
pub fn watch_link(cx: &mut impl Context) {
    let timeout_ms = cx.config().replication.timeout_ms();
    tick_follower(cx);
    note_progress(cx);
    let replication = &cx.replication();
    for index in [replication.channel_index, replication.link_index].into_iter().flatten() {
        let Some(mut connection) = cx.server_mut().take_connection(index) else { continue };
        let is_alive = watch_connection(cx, &mut connection, timeout_ms);
        cx.server_mut().mark_dirty(index, &mut connection);
        cx.server_mut().put_connection(index, connection);
        if !is_alive {
            ringfort_server::warning!("The primary has been silent for longer than repl-timeout");
            cx.close_connection(index);
        }
    }
}

/// Counts having nothing to apply as progress, and reports a stalled link that has ended.
fn note_progress(cx: &mut impl Context) {
    let link = cx.replication().link_index.and_then(|index| cx.server_mut().connection(index));
    let has_backlog = link.as_ref().is_some_and(|connection| {
        connection.is_receiving_paused() || connection.input().len() > INPUT_PAUSE_BYTES
    });
    let is_waiting = link.is_some_and(|connection| {
        connection.kind().link().is_some_and(PrimaryLink::is_streaming)
            && has_pending_commands(connection)
    });
    cx.replication_mut().is_link_starved = has_backlog && cx.awaits_stripes();
    if cx.replication().is_link_starved {
        read_ahead(cx);
    }
    let now_ms = cx.now().mono_ms();
    if !is_waiting {
        cx.replication().shared.progress_ms.store(now_ms, Relaxed);
    } else if !has_open_link(cx) && cx.replication().shared.is_stalled(now_ms) {
        update_follower(cx, |follower, now_ms| follower.handle_link_stranded(now_ms));
    }
}

/// Resumes receiving on a starved link, which may buffer more than one that is only busy.
fn read_ahead(cx: &mut impl Context) {
    let Some(index) = cx.replication().link_index else { return };
    let Some(mut connection) = cx.server_mut().take_connection(index) else { return };
    let is_streaming = connection.kind().link().is_some_and(PrimaryLink::is_streaming);
    if is_streaming && connection.input().len() < buffer_bytes_max(cx) {
        connection.pause_receiving(cx.server_mut().sockets_mut(), false);
    }
    cx.server_mut().put_connection(index, connection);
}

/// Returns false if the connection has timed out.
fn watch_connection<C: Context>(
    cx: &mut C,
    connection: &mut Connection<C>,
    timeout_ms: u64,
) -> bool {
    let now_ms = cx.now().mono_ms();
    let is_paused = connection.is_receiving_paused();
    let is_main = cx.replication().link_index == Some(connection.index());
    let Some(link) = connection.kind_mut().link_mut().filter(|link| !link.closing) else {
        return true;
    };
    link.cursor.shrink();
    let is_installing = incoming(cx).is_some_and(|sync| sync.is_installing());
    let has_channel = cx.replication().channel_index.is_some();
    let is_stalled = cx.replication().shared.is_stalled(now_ms);
    let facts = LinkFacts { is_main, has_channel, is_installing, is_paused, is_stalled };
    match link.timer.tick(&link.phase, facts, now_ms) {
        Some(Keepalive::Newline) => link.output.push(b'\n'),
        Some(Keepalive::Confirmation) => {
            let position = incoming(cx).and_then(|sync| sync.poll_confirmation(true));
            if let Some(position) = position {
                link.confirm(position);
            }
        }
        Some(Keepalive::Ack) => push_ack(&mut link.output, &cx.replication().shared),
        None => {}
    }
    !link.timer.has_expired(timeout_ms, now_ms)
}
