//! Stream trimming: removes the oldest entries, by maximum length or minimum ID.
//!
//! Whole nodes are removed first. Only an exact trim then flags entries in the next node as
//! deleted. Approximate and limited trims leave the same entries as Redis does.

use super::id::StreamId;
use super::log::EntryLog;
use super::node::{self, Node};

/// The threshold for trimming a stream, which selects the entries to keep: MAXLEN or MINID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrimThreshold {
    /// Keep this many of the newest entries (MAXLEN).
    Newest(u64),
    /// Keep the entries with at least this ID (MINID).
    From(StreamId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trim {
    pub keep: TrimThreshold,
    /// Whether trimming a stream removes only whole nodes (`~`).
    pub approximate: bool,
    /// The maximum number of stream entries that a trim removes (LIMIT), or 0 for no limit. A node
    /// that would exceed it is kept.
    pub limit: u64,
}

impl EntryLog {
    /// Trims the stream and returns the number of entries removed.
    pub fn trim(&mut self, trim: &Trim) -> u64 {
        let mut removed = 0;
        while let Some(first) = self.nodes.first() {
            if matches!(trim.keep, TrimThreshold::Newest(count) if self.len <= count) {
                break;
            }
            let (key, live) = (first.key(), first.counts().0);
            if trim.limit > 0 && removed + live > trim.limit {
                break;
            }
            let whole = match trim.keep {
                TrimThreshold::Newest(count) => self.len - live >= count,
                TrimThreshold::From(id) => first.last_id() < id,
            };
            if whole {
                self.nodes.remove(key);
                self.len -= live;
                removed += live;
                continue;
            }
            if !trim.approximate {
                removed += self.trim_node(key, trim.keep);
            }
            break;
        }
        if removed > 0 {
            self.find_first();
        }
        removed
    }

    /// Flags as deleted the oldest entries of the stream node `key` that fall outside the threshold
    /// `keep`, and returns their number. Removes the node if no live entries remain, which happens
    /// when only a deleted entry reached the threshold.
    fn trim_node(&mut self, key: StreamId, keep: TrimThreshold) -> u64 {
        let len = self.len;
        let trimmed = self.nodes.edit(key, |bytes| {
            let node = Node::new(key, bytes);
            let master = node.master();
            let (mut at, mut flagged) = (master.entries_at, 0);
            while let Some(raw) = Node::new(key, bytes).entry_at(&master, at) {
                let enough = match keep {
                    TrimThreshold::Newest(count) => len - flagged <= count,
                    TrimThreshold::From(id) => raw.id >= id,
                };
                if enough {
                    break;
                }
                at = Node::new(key, bytes).behind(&raw);
                if !raw.is_deleted() {
                    node::flag_deleted(bytes, &raw);
                    flagged += 1;
                }
            }
            if flagged > 0 {
                node::count_deleted(bytes, flagged);
            }
            (flagged, Node::new(key, bytes).counts().0)
        });
        let Some((flagged, live)) = trimmed else { return 0 };
        if live == 0 {
            self.nodes.remove(key);
        }
        self.len -= flagged;
        flagged
    }
}
