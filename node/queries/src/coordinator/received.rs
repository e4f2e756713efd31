//! Counts the shards' replies to a query while they arrive, so that a coordinator can refuse them
//! before they have taken its memory.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use ringfort_server::Role;
use ringfort_server::outgoing::Meter;

use crate::Call;
use crate::memory::QueryMemory;

/// A smaller reply is never refused. It may have the number of a cursor, which must be closed.
const KEPT_BYTES_MAX: usize = 16 << 10;

/// The memory of one query's replies, which counts until this is dropped.
pub struct Received {
    shared: Rc<Account>,
    /// The replies must not also count as buffers, for which keys would be evicted without a limit.
    _retention: Option<Arc<()>>,
}

struct Account {
    memory: QueryMemory,
    /// Once one reply is refused, the query fails, and the others are of no use.
    has_refused: Cell<bool>,
}

impl Received {
    pub fn new<R: Role>(call: &Call<'_, R>) -> Received {
        let account = Account { memory: call.new_memory(), has_refused: Cell::new(false) };
        Received { shared: Rc::new(account), _retention: call.retention.upgrade() }
    }

    /// Has the limit follow the node's free memory.
    pub fn update_limit<R: Role>(&self, call: &Call<'_, R>) {
        self.shared.memory.set_limit(call.all_bytes_max());
    }

    /// Returns the meter for one further reply.
    pub fn meter(&self) -> Meter {
        let account = Rc::clone(&self.shared);
        let mut counted_bytes = 0;
        Box::new(move |bytes| {
            let Account { memory, has_refused } = &*account;
            let other_bytes = memory.bytes() - counted_bytes;
            counted_bytes = bytes as isize;
            let fits = memory.set(other_bytes + counted_bytes).is_ok() && !has_refused.get();
            if fits || bytes <= KEPT_BYTES_MAX {
                return true;
            }
            has_refused.set(true);
            // The result is known already.
            let _ = memory.set(other_bytes);
            false
        })
    }
}
