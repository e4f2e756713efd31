//! Lets a handler reserve the memory that its write adds, so that one which does not fit fails
//! before it changes anything.
//!
//! Only growth that is not bounded by the command's own size needs this. Finding the limit takes
//! a sum over all workers, so a worker has none at first: a large [`reserve`] fails with
//! [`NEEDS_LIMIT`], and the caller runs the handler again under a [`GrowthLimit`].

use std::cell::RefCell;

use ringfort_resp::error::{CommandResult, Error, ErrorKind};

use super::cost;
use crate::account::{Account, Reservation};

/// A command may take this much memory without a reservation.
pub const UNRESERVED_BYTES_MAX: usize = 1 << 20;

pub const NEEDS_LIMIT: Error =
    Error::new("ERR The command needs memory").with_kind(ErrorKind::Long);

thread_local! {
    static LIMIT: RefCell<Option<GrowthLimit>> = const { RefCell::new(None) };
}

/// The room for a command, which it shares with the others that charge the same account.
pub struct GrowthLimit {
    reservation: Reservation,
    room_bytes: usize,
}

impl GrowthLimit {
    pub fn new(account: &Account, room_bytes: usize) -> GrowthLimit {
        GrowthLimit { reservation: account.charge(0), room_bytes }
    }

    /// Runs a handler under this limit. Keep the reservation until its write counts in the dataset.
    pub fn apply<T>(self, handler: impl FnOnce() -> T) -> (T, Reservation) {
        LIMIT.set(Some(self));
        let result = handler();
        (result, LIMIT.take().expect("limits are not nested").reservation)
    }
}

/// Raises the running command's reservation to `bytes`. It fails only under a [`GrowthLimit`], or
/// with [`NEEDS_LIMIT`] where a [`cost`] check could fail too.
#[inline]
pub fn reserve(bytes: usize) -> CommandResult {
    if bytes > UNRESERVED_BYTES_MAX { reserve_large(bytes) } else { Ok(()) }
}

#[cold]
fn reserve_large(bytes: usize) -> CommandResult {
    LIMIT.with_borrow_mut(|limit| {
        let Some(GrowthLimit { reservation, room_bytes }) = limit else {
            return if cost::is_limited() { Err(NEEDS_LIMIT) } else { Ok(()) };
        };
        let more_bytes = bytes as isize - reservation.bytes();
        if more_bytes > 0 && reservation.add(more_bytes) as usize > *room_bytes {
            reservation.add(-more_bytes);
            return Err(Error::OUT_OF_MEMORY);
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_commands_share_the_room() {
        const MIB: usize = 1 << 20;
        let account = Account::default();
        let attempt = |bytes| GrowthLimit::new(&account, 10 * MIB).apply(|| reserve(bytes));
        let (result, first) = attempt(6 * MIB);
        assert_eq!(result, Ok(()));
        assert_eq!(attempt(6 * MIB).0, Err(Error::OUT_OF_MEMORY));
        assert_eq!(account.bytes(), 6 * MIB);
        drop(first);
        assert_eq!(attempt(6 * MIB).0, Ok(()));
        assert_eq!(account.bytes(), 0);
    }
}
