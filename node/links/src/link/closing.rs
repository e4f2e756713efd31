//! Closes the connections to the primary.
//!
//! The primary may have acknowledged every write that it has sent, and may be gone. So a link that
//! ends, for whatever reason, first shuts its socket down, reads what has arrived there, and
//! applies every complete command. Only a partial command or transaction is dropped, or the rest of
//! a stream that cannot be applied.

use ringfort_resp::log_text;
use ringfort_server::{Connection, ConnectionId};

use crate::Context;
use crate::link::incoming::incoming;
use crate::link::{
    CANCEL, LinkPhase, is_finished, main_link, resume_link, settle_link, update_follower,
};

/// Returns whether a connection can be removed now. If it is the link to the primary and may have
/// commands to apply, only shuts its socket down and returns false.
pub fn may_close_link<C: Context>(cx: &mut C, connection: &mut Connection<C>) -> bool {
    let is_finished = is_finished(connection);
    if is_finished {
        return true;
    }
    let Some(link) = connection.kind_mut().link_mut() else { return true };
    if !link.closing {
        link.closing = true;
        cx.server_mut().sockets_mut().hang_up(connection.slot());
    }
    cx.server_mut().mark_dirty(connection.index(), connection);
    false
}

/// Handles the end of a connection's input. Returns false unless that is a stream of commands.
pub fn note_link_ended(cx: &mut impl Context, index: ConnectionId) -> bool {
    let link =
        cx.server_mut().connection(index).and_then(|connection| connection.kind_mut().link_mut());
    let Some(link) = link.filter(|link| link.takes_commands()) else { return false };
    link.has_ended = true;
    cx.close_connection(index);
    true
}

/// Cleans up after the connection to the primary has closed: logs the applied commands, and tells
/// the follower.
pub fn forget_link<C: Context>(cx: &mut C, connection: &mut Connection<C>) {
    settle_link(cx, connection);
    let Some(link) = connection.kind_mut().take_link() else { return };
    connection.session_mut().transaction = None;
    if link.is_streaming() {
        cx.replication_mut().records.clear();
    }
    // A proxy in front of the primary may close the connection instead of refusing the command.
    if matches!(&link.phase, LinkPhase::Handshake(pending) if pending.awaits_settings())
        && cx.replication().shared.follower().is_following()
    {
        cx.replication_mut().settings_failures += 1;
        if cx.replication().skips_settings() {
            ringfort_server::warning!(
                "The primary has not answered CONFIG GET. Retrying without it"
            );
        }
        update_follower(cx, |follower, _| follower.reconnect_at_once());
    }
    if cx.replication().link_index != Some(connection.index()) {
        return forget_channel(cx, connection.index());
    }
    cx.replication_mut().link_index = None;
    update_follower(cx, |follower, now_ms| follower.handle_link_closed(now_ms));
    close_channel(cx);
    ringfort_server::event!(Sync, Warning, "{}", log_text::PRIMARY_LOST);
}

/// Handles the end of the second connection. That is expected once the RDB has arrived.
fn forget_channel(cx: &mut impl Context, index: ConnectionId) {
    let was_current = cx.replication_mut().channel_index.take_if(|current| *current == index);
    if was_current.is_some() && !incoming(cx).is_some_and(|sync| sync.is_installing()) {
        update_follower(cx, |follower, _| {
            follower.abort_sync("the connection for the snapshot was lost")
        });
        close_link(cx);
    }
}

/// Closes the second connection, unless it is being served now.
pub(super) fn close_channel(cx: &mut impl Context) {
    if let Some(index) = cx.replication().channel_index
        && cx.server_mut().connection(index).is_some()
    {
        cx.replication_mut().channel_index = None;
        cx.close_connection(index);
    }
}

/// Stops following the primary, and starts closing the link.
pub fn stop(cx: &mut impl Context) {
    // The primary would otherwise wait for this node to resume its sync.
    send_cancel(cx);
    update_follower(cx, |follower, _| follower.stop());
    cx.replication_mut().settings_failures = 0;
    resume_link(cx);
    end_link(cx);
}

/// Queues a message that cancels an interleaved sync. The link sends it before it closes.
pub(super) fn send_cancel(cx: &mut impl Context) {
    if let Some(link) = main_link(cx).filter(|link| matches!(link.phase, LinkPhase::Interleaved)) {
        link.send(&CANCEL);
        link.flushes_before_closing = true;
    }
}

/// Starts closing the link to the primary, if there is one, and drops its input.
pub(super) fn close_link(cx: &mut impl Context) {
    if let Some(link) = main_link(cx) {
        link.is_broken = true;
    }
    end_link(cx);
}

/// Starts closing the link to the primary, if there is one. It still applies what has arrived.
fn end_link(cx: &mut impl Context) {
    let Some(index) = cx.replication().link_index else { return };
    let Some(connection) = cx.server_mut().connection(index) else { return };
    if connection.kind().link().is_some_and(|link| link.flushes_before_closing) {
        connection.close_after_reply();
        cx.server_mut().list_dirty(index);
    } else {
        cx.close_connection(index);
    }
}

pub(super) fn has_open_link(cx: &mut impl Context) -> bool {
    main_link(cx).is_some_and(|link| !link.closing)
}
