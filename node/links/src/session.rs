//! The state of a replica's connection: its announcements, and its [`Feed`].
//!
//! This module holds only state; the I/O is in [`serve`](super::serve).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ringfort_cluster::id::NodeId;
use ringfort_core::propagation::dialect::Dialect;
use ringfort_core::propagation::filter_defaults::FilterDefaults;
use ringfort_persistence::ReplicaAddress;
use ringfort_replication::handshake::ReplicaCapabilities;
use ringfort_replication::interleaved::ResumePoint;
use ringfort_replication::primary::{Feed, ReplicaStage};
use ringfort_replication::synchronous::Ticket;
use ringfort_server::Connection;

use crate::channels::Channel;
use crate::transfers::Transfer;
use crate::{Context, Replica};

/// The replication state of a connection from a replica.
#[derive(Default)]
pub struct ReplicaSession {
    /// The port on which the replica listens, or 0 if it has announced none.
    pub port: u16,
    /// The host from `REPLCONF ip-address`, if any.
    pub announced_ip: Option<String>,
    /// The capabilities from `REPLCONF capa`.
    pub capabilities: ReplicaCapabilities,
    /// The version that the replica announced, or zeros.
    pub version: [u8; 3],
    /// The dialect that this node has named to a Ringfort replica.
    pub(super) dialect: Option<Dialect>,
    /// The filter defaults that it has named with the dialect.
    pub(super) filter_defaults: Option<FilterDefaults>,
    /// The replica's cluster node ID, if it announced one.
    pub member: Option<NodeId>,
    /// Set if the replica takes part in synchronous replication.
    pub ticket: Option<Ticket>,
    /// The replica wants only a snapshot, without the stream.
    pub rdb_only: bool,
    /// The replica wants a snapshot without keys, containing at most the functions.
    pub(super) without_keys: bool,
    /// The interleaved sync that the replica's PSYNC is to resume.
    pub(super) resume: Option<ResumePoint>,
    /// The running interleaved sync. It supplies the output in place of the feed.
    pub(super) transfer: Option<Arc<Transfer>>,
    pub(super) channel: Channel,
    /// The replica's state that is shared with the other workers. `None` before its PSYNC.
    pub shared: Option<Arc<Replica>>,
    feed: Feed,
    /// The ID of the one-shot wait to complete once the queued part of a snapshot file is sent.
    pub(super) payload_taken: Option<u64>,
    /// The worker that assembles this replica's snapshot, which is notified when snapshot data has
    /// been sent.
    pub(super) streamer: usize,
}

impl ReplicaSession {
    /// Returns how far the replica's sync has come.
    pub fn stage(&self) -> ReplicaStage {
        self.feed.stage()
    }

    pub(super) fn feed(&self) -> &Feed {
        &self.feed
    }

    pub(super) fn into_feed(self) -> Feed {
        self.feed
    }

    /// Passes an input to the feed, and publishes a new stage to the other workers.
    pub(super) fn update<T>(&mut self, input: impl FnOnce(&mut Feed) -> T) -> T {
        let before = self.stage();
        let result = input(&mut self.feed);
        if let Some(shared) = &self.shared
            && self.stage() != before
        {
            shared.stage.store(self.stage() as u8, Relaxed);
        }
        result
    }

    /// Returns the bytes that count against `client-output-buffer-limit replica`: the unsent part
    /// of the log. Snapshot data does not count. It is bounded anyway, and a replica disconnected
    /// because of it would restart the sync and never finish.
    pub fn limited_bytes(&self, log_end: u64) -> u64 {
        match &self.transfer {
            Some(transfer) => transfer.held_log_bytes(log_end),
            None => self.feed.held_log_bytes(log_end),
        }
    }
}

/// Returns the replica's connection at `address` on this worker, if it is still open.
pub(super) fn connection_at<C: Context>(
    cx: &mut C,
    address: ReplicaAddress,
) -> Option<&mut Connection<C>> {
    cx.server_mut().connection_of(address.index, address.generation)
}

/// Like [`connection_at`], but returns the connection's replication state.
pub(super) fn session_at(
    cx: &mut impl Context,
    address: ReplicaAddress,
) -> Option<&mut ReplicaSession> {
    connection_at(cx, address)?.kind_mut().replica_mut()
}

/// Closes the connection at `address` on its worker, if it is still open.
pub(super) fn close_at<C: Context>(cx: &mut C, address: ReplicaAddress) {
    cx.post(address.worker, move |cx| {
        if connection_at(cx, address).is_some() {
            cx.close_connection(address.index);
        }
    });
}
