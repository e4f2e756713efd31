//! Bounds the memory of the values that clients' commands read at the same time.

use ringfort_core::account::Account;

/// A command may read this much without a reservation. Its connection's buffers are of that order.
pub(super) const FREE_BYTES: usize = 16 << 10;

/// The most that commands may reserve in each account of the [`ReadBudget`]. A command that reads
/// more than this is **large**.
pub(super) const LARGE_BYTES: usize = 8 << 20;

#[derive(Default)]
pub(super) struct ReadBudget {
    small: Account,
    /// Large commands queue separately from the others, which they would otherwise delay.
    large: Account,
    /// For the large commands of transactions and scripts. They wait with their locks, so they must
    /// not queue behind a connection, which may be waiting for those.
    pub large_in_units: Account,
    /// For commands that have their values and wait for something else, which may take long.
    pub waiting: Account,
}

impl ReadBudget {
    /// Returns the account for a command that reads `bytes`, if it needs one.
    pub(super) fn account_for(&self, bytes: usize) -> Option<&Account> {
        (bytes > FREE_BYTES).then_some(if bytes > LARGE_BYTES { &self.large } else { &self.small })
    }
}
