//! Runs the [tier](ringfort_tier): moves cold values to disk, and brings them back for commands.
//!
//! | module | purpose |
//! | --- | --- |
//! | `reads` | a worker's reads from the file |
//! | `read_set` | those that one command needs |
//! | `loading` | loads the values that a command needs, as the last step of its admission |
//! | `waiting` | lets a connection wait for them, without a lock |
//! | `budget` | bounds what all connections read at once |
//! | `demotion` | moves values out as memory runs short, and says when writes must wait |
//! | `collector` | frees the segments that are mostly garbage |
//! | `shared` | the file, and the thread that writes it |

mod budget;
mod collector;
mod demotion;
mod loading;
mod read_set;
mod reads;
mod shared;
mod waiting;

use std::sync::Arc;

use demotion::DemotionState;
pub use demotion::wait_for_room;
pub use loading::{NotLoaded, load_for, resident, when_loaded};
pub use read_set::ReadSet;
pub use reads::{Read, Reads};
use ringfort_net::disk::DiskReader;
use ringfort_server::{Scheduler, Server};
pub use shared::{SharedTier, TierCounters, TierSettings};
use waiting::Holds;

use crate::node::Node;
use crate::worker::Worker;

/// One worker's state of the tier.
pub struct WorkerTier {
    shared: Arc<SharedTier>,
    reads: Reads,
    holds: Holds,
    demotion: DemotionState,
}

impl WorkerTier {
    pub(crate) fn new<N: Node>(shared: Arc<SharedTier>, server: &Server<Worker<N>>) -> WorkerTier {
        let file = Arc::clone(shared.file());
        let reader = DiskReader::new(file, &server.shared().drivers, server.mailbox().waker());
        WorkerTier {
            shared,
            reads: Reads::new(reader),
            holds: Holds::default(),
            demotion: DemotionState::default(),
        }
    }

    pub fn shared(&self) -> &Arc<SharedTier> {
        &self.shared
    }

    pub fn reads(&self) -> &Reads {
        &self.reads
    }

    /// Whether whatever adds data must wait, because the node is over `maxmemory` and the tier is
    /// about to make room.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.demotion.is_behind()
    }
}

impl<N: Node> Worker<N> {
    /// # Panics
    /// If the node has no tier.
    fn own_tier(&mut self) -> &mut WorkerTier {
        self.tier_mut().expect("the node has a tier")
    }

    /// Runs in every iteration of a node that has a tier.
    #[inline(never)]
    pub(crate) fn run_tier(&mut self) {
        self.own_tier().reads.advance();
        self.demote_if_grown();
    }

    /// Retries what has failed, and frees what nobody has come back for. Runs periodically.
    pub(crate) fn maintain_tier(&mut self) {
        let Some(tier) = self.tier() else { return };
        if self.id() == 0 {
            tier.shared.start_writing(true);
            self.collect_if_due(true);
        }
        let now_ms = self.now().mono_ms();
        self.own_tier().holds.expire(now_ms);
        self.demote_if_due();
    }
}
