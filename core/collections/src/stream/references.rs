//! The references that consumer groups hold to a stream's entries, and trimming that respects them.
//!
//! Source of the rules: redis.io on XDELEX and XTRIM; checked against redis-server 8.8.

use std::ops::Bound;

use super::node::Node;
use super::{Groups, Stream, StreamId, Trim, TrimThreshold};

/// How deleting an entry treats the consumer groups' references to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum References {
    /// KEEPREF: the entry stays pending.
    #[default]
    Keep,
    /// DELREF: all groups acknowledge the entry.
    Delete,
    /// ACKED: the entry is deleted only if all groups have read and acknowledged it.
    Acknowledged,
}

/// The effects of a trim, in a form that does not depend on the stream's nodes or groups.
#[derive(Debug, Default)]
pub struct TrimPlan {
    /// The number of entries to remove from the front.
    pub oldest: u64,
    /// Further entries to remove, which follow one that is kept.
    pub scattered: Vec<StreamId>,
    /// The pending entries to acknowledge, by group name.
    pub acknowledged: Vec<(Box<[u8]>, Vec<StreamId>)>,
}

impl TrimPlan {
    pub fn removed(&self) -> u64 {
        self.oldest + self.scattered.len() as u64
    }
}

impl Groups {
    /// Whether any group has yet to read or to acknowledge the entry `id`.
    pub fn refer_to(&self, id: StreamId) -> bool {
        self.iter().any(|(_, group)| group.last_delivered_id < id || group.pending(id).is_some())
    }
}

impl Stream {
    /// Trims the stream and returns the effects. Unless `references` is [`References::Keep`], this
    /// visits each entry, and an approximate trim may end inside a node.
    pub fn trim(&mut self, trim: &Trim, references: References) -> TrimPlan {
        if references == References::Keep {
            return TrimPlan { oldest: self.log.trim(trim), ..TrimPlan::default() };
        }
        let plan = self.plan_trim(trim, references);
        for (name, ids) in &plan.acknowledged {
            if let Some(mut group) = self.groups.get_mut(name) {
                for id in ids {
                    group.acknowledge(*id);
                }
            }
        }
        let keep = TrimThreshold::Newest(self.log.len() - plan.oldest);
        self.log.trim(&Trim { keep, approximate: false, limit: 0 });
        // As in Redis, a trim does not count as a deletion, so the groups' lag stays known.
        let max_deleted_id = self.log.max_deleted_id;
        for id in &plan.scattered {
            self.log.delete(*id);
        }
        self.log.max_deleted_id = max_deleted_id;
        plan
    }

    fn plan_trim(&self, trim: &Trim, references: References) -> TrimPlan {
        let Stream { log, groups, .. } = self;
        let only_acknowledged = references == References::Acknowledged;
        let positions = groups.iter().map(|(_, group)| group.last_delivered_id);
        let end = positions.filter(|_| only_acknowledged).min().unwrap_or(StreamId::MAX);
        let (mut plan, mut has_kept, mut last) = (TrimPlan::default(), false, StreamId::MIN);
        'nodes: for (key, bytes) in log.nodes_from(Bound::Unbounded) {
            let node = Node::new(key, bytes);
            let live = node.counts().0;
            if key > end || trim.limit > 0 && plan.removed() + live > trim.limit {
                break;
            }
            // Redis ends with the first node that a plain trim would not remove whole.
            let is_last = match trim.keep {
                TrimThreshold::Newest(count) => log.len() - plan.removed() - live < count,
                TrimThreshold::From(id) => node.last_id() >= id,
            };
            for id in log.range(key..=StreamId::MAX).take(live as usize).map(|entry| entry.id) {
                let is_enough = match trim.keep {
                    TrimThreshold::Newest(count) => log.len() - plan.removed() <= count,
                    TrimThreshold::From(first) => id >= first,
                };
                if is_enough {
                    break 'nodes;
                } else if only_acknowledged && groups.refer_to(id) {
                    has_kept = true;
                } else if has_kept {
                    plan.scattered.push(id);
                } else {
                    plan.oldest += 1;
                    last = id;
                }
            }
            if is_last {
                break;
            }
        }
        if references == References::Delete && plan.oldest > 0 {
            for (name, group) in groups.iter() {
                let pending = group.pending_in(log.first_id()..=last).map(|(id, _)| id);
                let ids: Vec<_> = pending.filter(|id| log.contains(*id)).collect();
                if !ids.is_empty() {
                    plan.acknowledged.push((name.into(), ids));
                }
            }
        }
        plan
    }
}
