//! Propagates consumer group changes. Deliveries and claims become an XCLAIM with the full state of
//! the pending entry. A group's read position becomes an XGROUP SETID. A trim with DELREF or
//! ACKED becomes XACK, XTRIM and XDEL.

use std::sync::Arc;

use ringfort_collections::stream::{Group, Pending, StreamId, TrimPlan};
use ringfort_core::keyspace::keys::Keys;
use ringfort_store::Key;

use super::stream_of;

/// The maximum number of IDs in one propagated XACK or XDEL.
const IDS_PER_COMMAND: usize = 4096;

/// The state of a consumer group's pending entry, to be propagated as XCLAIM: its new state, or its
/// last state if the stream entry was deleted.
#[derive(Debug)]
pub(super) struct Claim {
    id: StreamId,
    pending: Pending,
    consumer: Arc<[u8]>,
    last_delivered_id: StreamId,
}

impl Claim {
    pub fn of(group: &Group, id: StreamId, pending: Pending) -> Claim {
        Claim {
            id,
            pending,
            consumer: group.consumer(pending.consumer).shared_name(),
            last_delivered_id: group.last_delivered_id,
        }
    }

    /// Returns whether this propagated XCLAIM names `consumer` as the pending entry's owner, so
    /// that replaying it creates that consumer on a replica.
    pub fn creates(&self, consumer: &[u8]) -> bool {
        *self.consumer == *consumer
    }
}

/// Propagates each claim as a deterministic XCLAIM, with an explicit delivery time and count.
pub(super) fn claims(keys: &mut Keys, key: &Key, group: &[u8], claims: &[Claim]) {
    for claim in claims {
        let mut time = itoa::Buffer::new();
        let mut deliveries = itoa::Buffer::new();
        let (id, last_id) = (claim.id.to_string(), claim.last_delivered_id.to_string());
        keys.propagate(&[
            b"XCLAIM",
            key.bytes,
            group,
            &claim.consumer,
            b"0",
            id.as_bytes(),
            b"TIME",
            time.format(claim.pending.delivered_at).as_bytes(),
            b"RETRYCOUNT",
            deliveries.format(claim.pending.deliveries).as_bytes(),
            b"FORCE",
            b"JUSTID",
            b"LASTID",
            last_id.as_bytes(),
        ]);
    }
}

/// Propagates a group's last delivered ID and read count as XGROUP SETID.
pub(super) fn progress(
    keys: &mut Keys,
    key: &Key,
    group: &[u8],
    last_delivered_id: StreamId,
    entries_read: Option<u64>,
) {
    let id = last_delivered_id.to_string();
    let count = entries_read.map_or("-1".to_owned(), |count| count.to_string());
    keys.propagate(&[
        b"XGROUP",
        b"SETID",
        key.bytes,
        group,
        id.as_bytes(),
        b"ENTRIESREAD",
        count.as_bytes(),
    ]);
}

/// Propagates the command that consists of `front` followed by `ids`, unless there are none.
pub(super) fn with_ids(keys: &mut Keys, front: &[&[u8]], ids: &[StreamId]) {
    if !keys.keyspace.propagated.enabled {
        return;
    }
    for ids in ids.chunks(IDS_PER_COMMAND) {
        let texts: Vec<String> = ids.iter().map(StreamId::to_string).collect();
        keys.propagate_list(front, texts.iter().map(String::as_bytes));
    }
}

/// Propagates the effects of a trim that was just applied to the stream at `key`.
pub(super) fn trim(keys: &mut Keys, key: &Key, plan: &TrimPlan) {
    let Some(stream) = keys.peek(key).and_then(|entry| stream_of(entry.value())) else { return };
    let (last_id, max_deleted_id) = (stream.log.last_id, stream.log.max_deleted_id);
    let length = stream.len() + plan.scattered.len();
    for (group, ids) in &plan.acknowledged {
        with_ids(keys, &[b"XACK", key.bytes, group], ids);
    }
    if plan.oldest > 0 {
        keys.propagate(&[b"XTRIM", key.bytes, b"MAXLEN", length.to_string().as_bytes()]);
    }
    if !plan.scattered.is_empty() {
        with_ids(keys, &[b"XDEL", key.bytes], &plan.scattered);
        // XDEL raises the greatest deleted ID, which a trim does not.
        let [last, deleted] = [last_id, max_deleted_id].map(|id| id.to_string());
        keys.propagate(&[
            b"XSETID",
            key.bytes,
            last.as_bytes(),
            b"MAXDELETEDID",
            deleted.as_bytes(),
        ]);
        // Redis and Valkey ignore a MAXDELETEDID of 0-0.
        if max_deleted_id == StreamId::MIN {
            keys.keyspace.stats.inexact_stream_writes += 1;
        }
    }
}

pub(super) fn consumer_created(keys: &mut Keys, key: &Key, group: &[u8], consumer: &[u8]) {
    keys.propagate(&[b"XGROUP", b"CREATECONSUMER", key.bytes, group, consumer]);
}
