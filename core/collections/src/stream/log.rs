//! A stream's entries, and the counters that outlive deleted entries.
//!
//! Deliberately absent: consumer groups and the clock. The caller supplies the time for new IDs.
//!
//! Source of the rules: redis.io on streams; checked against redis-server 7.0.15.

use std::ops::{Bound, RangeInclusive};

use super::id::StreamId;
use super::node::Node;
use super::node::{self, Entry};
use super::nodes::Nodes;
use super::range::{Range, RangeBack};
use crate::listpack::Invalid;

/// The limits at which a stream node is full. 0 means no limit.
#[derive(Clone, Copy, Debug)]
pub struct NodeLimits {
    /// The maximum size of a stream node in bytes, or 0 for no limit.
    pub bytes: usize,
    /// The maximum number of entries in a stream node, including deleted ones, or 0 for no limit.
    pub entries: u64,
}

impl NodeLimits {
    #[inline]
    fn bytes_max(&self) -> usize {
        match self.bytes {
            0 => NODE_BYTES_MAX,
            limit => limit.min(NODE_BYTES_MAX),
        }
    }
}

/// The hard size limit for a stream node or entry, regardless of configuration.
const NODE_BYTES_MAX: usize = 1 << 30;

/// How XADD chooses the ID of a new stream entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewId {
    /// XADD's `*`: the ID is the current time, or the successor of the stream's last ID if that is
    /// greater.
    Auto {
        now_ms: u64,
    },
    /// XADD's `ms-*`: the ID is the given time with its next free sequence number.
    AutoSequence {
        ms: u64,
    },
    Exact(StreamId),
}

/// Why an entry was not appended to a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendError {
    /// The ID is not greater than the stream's last ID.
    NotAfterLast,
    /// A new stream entry's fields and values are too large for a stream node.
    TooLarge,
}

/// A stream without its consumer groups: the entries, oldest first, with the last ID and the other
/// stream-wide counters.
#[derive(Clone, Debug, Default)]
pub struct EntryLog {
    pub(super) nodes: Nodes,
    pub(super) len: u64,
    pub(super) first_id: StreamId,
    /// The stream's last ID: that of the newest entry ever added, even if since deleted, or the one
    /// set with XSETID.
    pub last_id: StreamId,
    /// The greatest ID of an explicitly deleted entry. Trimming does not update it.
    pub max_deleted_id: StreamId,
    /// The number of entries ever added to the stream, including those removed since.
    pub entries_added: u64,
}

impl EntryLog {
    /// The number of entries in the stream, excluding deleted ones.
    #[inline]
    pub fn len(&self) -> u64 {
        self.len
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The ID of the first live entry, or [`StreamId::MIN`] if there is none.
    #[inline]
    pub fn first_id(&self) -> StreamId {
        self.first_id
    }

    /// The ID of the last live entry, which may be less than [`EntryLog::last_id`]. The cost is
    /// linear in the deleted entries after it.
    pub fn last_live_id(&self) -> Option<StreamId> {
        self.range_back(StreamId::MIN..=StreamId::MAX).next().map(|entry| entry.id)
    }

    /// Iterates over the live entries in `range`, in ascending order.
    pub fn range(&self, range: RangeInclusive<StreamId>) -> Range<'_> {
        Range::new(&self.nodes, range)
    }

    /// Iterates over the live entries in `range`, in descending order.
    pub fn range_back(&self, range: RangeInclusive<StreamId>) -> RangeBack<'_> {
        RangeBack::new(&self.nodes, range)
    }

    /// Returns an upper bound for the entries in `range`, without reading any. It is capped at
    /// `max`, and so is the cost.
    pub fn len_bound(&self, range: RangeInclusive<StreamId>, max: usize) -> usize {
        let first = self.nodes.at_or_before(*range.start()).map_or(StreamId::MIN, |it| it.key());
        let nodes = self.nodes_from(Bound::Included(first));
        let mut len = 0;
        for (key, bytes) in nodes.take_while(|(key, _)| key <= range.end()) {
            len += Node::new(key, bytes).counts().0 as usize;
            if len >= max {
                return max;
            }
        }
        len
    }

    /// Returns the entry `id`, unless it is absent or deleted.
    pub fn get(&self, id: StreamId) -> Option<Entry<'_>> {
        let node = self.nodes.at_or_before(id)?;
        Some(node.open(&node.master(), &node.find(id)?))
    }

    pub fn contains(&self, id: StreamId) -> bool {
        self.nodes.at_or_before(id).is_some_and(|node| node.find(id).is_some())
    }

    /// Returns the ID that a new entry would get, or an error if it would not be greater than the
    /// last ID.
    pub fn resolve(&self, id: NewId) -> Result<StreamId, AppendError> {
        let last = self.last_id;
        let id = match id {
            NewId::Auto { now_ms } if now_ms > last.ms => StreamId::new(now_ms, 0),
            NewId::Auto { .. } => last.next().ok_or(AppendError::NotAfterLast)?,
            NewId::AutoSequence { ms } if ms == last.ms => {
                let seq = last.seq.checked_add(1).ok_or(AppendError::NotAfterLast)?;
                StreamId { ms, seq }
            }
            NewId::AutoSequence { ms } => StreamId::new(ms, 0),
            NewId::Exact(id) => id,
        };
        if id > last { Ok(id) } else { Err(AppendError::NotAfterLast) }
    }

    /// Appends a stream entry and returns its ID. Starts a new node if the last one has reached
    /// `limits`. `pairs` alternates fields and values, and must have an even length. Fails if the
    /// ID is not after the last one or the entry is too large.
    pub fn append<'p>(
        &mut self,
        id: NewId,
        pairs: impl Iterator<Item = &'p [u8]> + Clone,
        limits: &NodeLimits,
    ) -> Result<StreamId, AppendError> {
        let id = self.resolve(id)?;
        let bytes = pairs.clone().map(<[u8]>::len).sum::<usize>();
        if bytes > NODE_BYTES_MAX {
            return Err(AppendError::TooLarge);
        }
        if self.fits_last_node(bytes, limits) {
            self.nodes.edit_last(|key, node| {
                node::append(node, key, id, pairs);
                // The buffer doubles, but the node will not grow beyond its limit.
                node.shrink_to(limits.bytes_max());
            });
        } else {
            self.nodes.push(id, node::with_entry(pairs));
        }
        self.len += 1;
        self.entries_added += 1;
        self.last_id = id;
        if self.len == 1 {
            self.first_id = id;
        }
        Ok(id)
    }

    /// Whether a new stream entry with `bytes` of fields and values fits in the stream's last node
    /// within `limits`. False if there is no node.
    fn fits_last_node(&self, bytes: usize, limits: &NodeLimits) -> bool {
        let Some(last) = self.nodes.last() else { return false };
        let (live, deleted) = last.counts();
        last.bytes() + bytes < limits.bytes_max()
            && (limits.entries == 0 || live + deleted < limits.entries)
    }

    /// Deletes the stream entry `id`, as XDEL does, and updates the greatest deleted ID. Returns
    /// `false` if it does not exist.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let Some(node) = self.nodes.at_or_before(id) else { return false };
        let Some(raw) = node.find(id) else { return false };
        let key = node.key();
        if node.counts().0 <= 1 {
            self.nodes.remove(key);
        } else {
            self.nodes.edit(key, |bytes| {
                node::flag_deleted(bytes, &raw);
                node::count_deleted(bytes, 1);
            });
        }
        self.len -= 1;
        self.max_deleted_id = self.max_deleted_id.max(id);
        if id == self.first_id {
            self.find_first();
        }
        true
    }

    /// Recomputes `first_id`, the ID of the stream's first live entry, after entries were removed.
    pub(super) fn find_first(&mut self) {
        let first = self.range(StreamId::MIN..=StreamId::MAX).next_raw();
        self.first_id = first.map_or(StreamId::MIN, |(_, _, raw)| raw.id);
    }

    // Raw nodes, for saving and loading.

    /// The number of nodes (listpacks of entries) in the stream.
    pub fn nodes_len(&self) -> usize {
        self.nodes.len()
    }

    /// Iterates over the nodes as an RDB stores them: each node's key ID and its listpack.
    pub fn nodes(&self) -> impl Iterator<Item = (StreamId, &[u8])> {
        self.nodes_from(Bound::Unbounded)
    }

    /// Iterates over the key ID and listpack of each stream node, like [`EntryLog::nodes`], but
    /// skips nodes with keys before `start`.
    pub fn nodes_from(&self, start: Bound<StreamId>) -> impl Iterator<Item = (StreamId, &[u8])> {
        self.nodes.iter_from(start)
    }

    /// Validates a stream node loaded from an RDB, the listpack `bytes` with the master ID `key`,
    /// and appends it, or skips it if it has no live entries. The caller must set `last_id`,
    /// `max_deleted_id` and `entries_added`. Fails if the node is invalid or does not come after
    /// all existing entries.
    pub fn push_node(&mut self, key: StreamId, bytes: Vec<u8>) -> Result<(), Invalid> {
        let checked = node::validate(key, &bytes)?;
        let Some((first_id, _)) = checked.edges else { return Ok(()) };
        let overlaps =
            |last: node::Node| last.key() >= key || self.last_live_id().is_some_and(|id| id >= key);
        if self.nodes.last().is_some_and(overlaps) {
            return Err(Invalid);
        }
        if self.len == 0 {
            self.first_id = first_id;
        }
        self.len += checked.live;
        self.nodes.push(key, bytes);
        Ok(())
    }

    // Memory.

    /// Approximate allocated memory in bytes, counting shared parts in full. O(1).
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.nodes.memory_bytes()
    }

    /// Frees about `budget` nodes and returns whether any remain. After the first call, no other
    /// method may be used.
    pub fn drop_some(&mut self, budget: usize) -> bool {
        self.nodes.drop_some(budget)
    }
}
