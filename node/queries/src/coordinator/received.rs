//! Counts the shards' replies to a query while they arrive, so that a coordinator can refuse them
//! before they have taken its memory.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use ringfort_server::Role;
use ringfort_server::outgoing::Meter;

use crate::Call;
use crate::memory::{Charge, QueryMemory};

/// A smaller reply is never refused. It may have the number of a cursor, which must be closed.
const KEPT_BYTES_MAX: usize = 16 << 10;

/// The memory of one query's replies, which counts until this is dropped.
pub struct Received {
    memory: Arc<QueryMemory>,
    /// One for each reply.
    charges: RefCell<Vec<Rc<Charge>>>,
}

impl Received {
    pub fn new<R: Role>(call: &Call<'_, R>) -> Received {
        call.update_memory_limit();
        Received { memory: Arc::clone(&call.memory), charges: RefCell::default() }
    }

    /// Returns the meter for one further reply. It refuses that once the query has ended.
    pub fn meter(&self) -> Meter {
        let charge = Rc::new(Charge::new(&self.memory));
        let of_meter = Rc::downgrade(&charge);
        self.charges.borrow_mut().push(charge);
        Box::new(move |bytes| {
            let Some(charge) = of_meter.upgrade() else { return false };
            charge.set(bytes as isize).is_ok() || bytes <= KEPT_BYTES_MAX
        })
    }
}
