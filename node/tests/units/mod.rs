//! Transactions, scripts and long commands that are suspended while other clients continue.

mod atomic_transactions;
mod cliffs;
mod conflicts;
mod history;
mod key_locks;
mod long_reads;
mod messages;
mod node_locks;
mod sessions;
mod state_changes;
mod waits;
