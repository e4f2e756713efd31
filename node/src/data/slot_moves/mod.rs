//! Slot migration (CLUSTER MIGRATESLOTS): copies all keys of some slots to another node, while clients use them. The state
//! machine of the cluster decides when that happens, and who owns the slots.
//!
//! - `give`, the source: every core sends the keys that it looks after, and then what changes.
//! - `export`, `throttle`: how the source bounds the changes that wait to be sent.
//! - `take`, the target: keys that arrive are kept apart until a slot map gives the slots to this node. So no client sees
//!   half a slot.
//!
//! The source sends commands to the target's port for clients, `CLUSTER SYNCSLOTS` with
//!
//! - `ESTABLISH SOURCE id NAME name SLOTSRANGE first last …`. The reply is the number of the target's cores.
//! - `RUN name core commands`, again and again.
//! - `SNAPSHOT-EOF name`: all keys have been sent once. Earlier versions do not send it, and refuse it.
//! - `READY name`: everything has been sent, and writes are paused.
//!
//! Replicas of the target get the arriving keys through its replication stream. So that no key is counted on two nodes,
//! primaries also tell their replicas there when a migration begins and ends:
//!
//! | | Begins with | Ends with |
//! | --- | --- | --- |
//! | at the target, as Valkey does | `ESTABLISH …` | `FINISH NAME name` |
//! | at the source; Valkey's replicas ignore it | `LEAVE NAME name SLOTSRANGE …` | `LEFT NAME name` |
//!
//! A replica that takes over in between deletes the keys of those slots that it does not own by then.

mod export;
mod give;
mod take;
mod throttle;

use std::collections::BTreeMap;
use std::sync::Arc;

use ringfort_cluster::id::NodeId;
use ringfort_cluster::slots::SlotSet;
use ringfort_core::keyspace::shard::Shard;
use ringfort_core::propagation::commands::Effects;
use ringfort_core::propagation::migration::Departure;
use ringfort_core::slot::Slot;
use ringfort_server::lock;

use super::core::Core;

pub use export::Export;
pub use give::give;
pub use take::{drop_received, sync_slots};

/// Tests stop a move before these steps.
#[derive(Clone, Copy, Debug, Default)]
pub struct Halts {
    pub before_pause: bool,
    pub before_grant: bool,
}

/// Values that occupy so many bytes are sent in parts.
const HELD_BYTES_MIN: usize = 64 << 10;

/// A move from here, as one core knows it.
struct Leaving {
    name: NodeId,
    export: Arc<Export>,
    /// Writes are paused for it.
    holds_writes: bool,
}

/// One core's part.
#[derive(Default)]
pub struct SlotMoves {
    /// On core 0.
    pub halts: Halts,
    leaving: Vec<Leaving>,
    /// Connections whose next write waits for an export.
    throttled: Vec<u32>,
    arriving: Vec<take::Arriving>,
    /// On core 0: migrations from this node whose end replicas have not been told.
    told: BTreeMap<NodeId, SlotSet>,
    /// On core 0 of a replica: migrations to and from its primary that have not ended, as far as it was told.
    at_primary: BTreeMap<NodeId, SlotSet>,
}

impl Core {
    /// Reports the effects of commands to the migrations from this node. To be called before the effects are moved anywhere
    /// else, and before other cores get the blocks of their keys.
    #[inline]
    pub fn follow_effects(&mut self) {
        self.tell_departures(|departure, shard| departure.follow(shard, &shard.effects));
    }

    fn tell_departures(&self, tell: impl Fn(&mut Departure, &Shard)) {
        let leaving = self.cluster.iter().flat_map(|cluster| &cluster.moves.leaving);
        for Leaving { export, .. } in leaving {
            let mut backlog_bytes = 0;
            for departure in &export.departures {
                let mut departure = lock(departure);
                tell(&mut departure, &self.shard);
                backlog_bytes += departure.backlog_bytes();
            }
            let limit_bytes = self.server.settings.output_replica.hard_bytes;
            if limit_bytes > 0 && backlog_bytes > limit_bytes {
                export.fail_at_limit("hard", limit_bytes);
            }
        }
    }

    /// Effects on this key were reported, and have been rolled back.
    pub fn follow_undone(&mut self, database: usize, key: &[u8]) {
        self.tell_departures(|departure, shard| departure.take_back(shard, database, key));
    }

    /// Takes the effects, for a caller that publishes them together with others.
    pub fn take_effects(&mut self) -> Effects {
        self.follow_effects();
        self.shard.effects.take()
    }

    #[inline]
    pub fn gives_slots(&self) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| !cluster.moves.leaving.is_empty())
    }

    /// Slots of a set that this core looks after, in ascending order.
    fn own_slots(&self, slots: &SlotSet) -> Vec<Slot> {
        slots.iter().filter(|slot| self.shard.own.has(slot.block())).collect()
    }
}
