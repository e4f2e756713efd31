//! The client connections that are on their way to another worker.
//!
//! An operation on the clients of all workers, such as CLIENT KILL or an ACL change, could miss a
//! moving client or see it twice. It therefore holds a [`MoveBlock`], during which no client leaves
//! a worker, and each worker admits its arrivals before it does its part. Neither side ever waits:
//! a move that finds a block is given up.

use std::sync::{Arc, Mutex};

use ringfort_net::Stream;

use crate::connection::state::PortableClient;
use crate::support::mutex::lock;

pub(crate) struct Arrival {
    pub stream: Stream,
    pub client: PortableClient,
}

/// The arrivals of all workers. Clones share them.
#[derive(Clone)]
pub(crate) struct Transit(Arc<Mutex<TransitState>>);

struct TransitState {
    blocks: usize,
    arrivals: Vec<Vec<Arrival>>,
}

/// Keeps all clients on their workers until it is dropped.
#[must_use = "moves are blocked only while this value exists"]
pub struct MoveBlock(Transit);

/// The error of a move that was attempted during a [`MoveBlock`].
pub(crate) struct Blocked;

impl Transit {
    pub(crate) fn new(workers: usize) -> Transit {
        let arrivals = (0..workers).map(|_| Vec::new()).collect();
        Transit(Arc::new(Mutex::new(TransitState { blocks: 0, arrivals })))
    }

    pub(crate) fn block(&self) -> MoveBlock {
        lock(&self.0).blocks += 1;
        MoveBlock(self.clone())
    }

    /// Passes the client that `detach` returns, if any, to worker `to`, and returns whether there
    /// was one. No block can begin in between.
    pub(crate) fn send(
        &self,
        to: usize,
        detach: impl FnOnce() -> Option<Arrival>,
    ) -> Result<bool, Blocked> {
        let mut state = lock(&self.0);
        if state.blocks > 0 {
            return Err(Blocked);
        }
        let Some(arrival) = detach() else { return Ok(false) };
        state.arrivals[to].push(arrival);
        Ok(true)
    }

    pub(crate) fn take_arrivals(&self, worker: usize) -> Vec<Arrival> {
        std::mem::take(&mut lock(&self.0).arrivals[worker])
    }
}

impl Drop for MoveBlock {
    fn drop(&mut self) {
        lock(&self.0.0).blocks -= 1;
    }
}

impl std::fmt::Debug for Transit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Transit").finish_non_exhaustive()
    }
}
