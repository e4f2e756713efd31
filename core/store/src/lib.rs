//! The key space: the keys and values of all databases, shared by the workers of a node.
//!
//! ```text
//! Databases          all databases of a node                     database.rs
//! └ Database         one worker's handle to one of them          database.rs, stripe_access.rs
//!   └ StripeData     the part in one stripe of 64 slots          stripe_data.rs, stripe_tables.rs
//!     └ SlotTable    hash table of one slot or a small stripe    table.rs
//!       └ Segment    a bounded part; most tables have only one   segment.rs, buckets.rs
//!         └ entry    a key with its value, in one allocation     entry.rs, layout.rs
//! ```
//!
//! A worker accesses a stripe only while it holds the stripe's lock ([`locks`]). The structures
//! inside a stripe therefore need no further locks and almost no atomics. The exception is a point
//! read, which copies a few entries without the lock ([`point_read`]).
//!
//! Terms: a *unit* is a command, transaction or script that runs atomically. A *cold* value is one
//! that has moved to the tier on disk ([`cold`]). A *capture* is the state of a running snapshot. A
//! *position* is the 32-bit hash that orders a key within its hash table.
//!
//! Not in this crate: a clock (expiry times are compared with a `now` that is passed in), command
//! semantics, and eviction policy. An expired entry stays visible here until it is removed.

#![expect(clippy::disallowed_methods, reason = "the locks are defined and tested here")]

pub mod access_clock;
mod buckets;
mod capture;
mod changes;
pub mod cold;
mod counters;
mod database;
mod defrag;
mod descriptor;
mod detached;
mod entry;
pub mod epoch;
mod expiry_queue;
#[cfg(test)]
mod expiry_tests;
pub mod extension;
mod field_expiries;
pub mod garbage;
mod journal;
mod label_index;
mod large_string;
mod layout;
pub mod lock_queue;
mod locks;
pub mod number_set;
mod own_expiries;
mod point_read;
mod position;
pub mod random;
pub mod rdb;
mod reservations;
mod scan;
mod segment;
mod stripe_access;
mod stripe_data;
mod stripe_tables;
mod table;
mod table_address;
#[cfg(test)]
mod tests;
mod value;
pub mod values;

pub use buckets::HomeBucket;
pub use capture::{CaptureOptions, SnapshotPart};
pub use changes::{KeyChanges, KeyFilter};
pub use counters::{
    DatabaseTotals, DatasetCharge, swap_thread_dataset_bytes, thread_dataset_bytes,
};
pub use database::{Database, Databases, EntryLocation, Expiry, OldAccess, PreviousKeyState};
pub use descriptor::{Descriptor, Label};
pub use detached::DetachedTables;
pub use entry::{EntryRef, OwnedEntry, PackedMut, ValueMut};
pub use garbage::DropSome;
pub use journal::KeyJournal;
pub use label_index::{LabelCursor, LabelHash};
pub use layout::ACCESS_MAX;
pub use locks::{
    Exclusive, KeyLockId, KeySet, LockSet, Refusal, SavedLockSet, StripeLocks, Waiter,
};
pub use point_read::{POINT_READ_BYTES_MAX, POINT_READ_KEYS_MAX, PointRead, PointReadLimits};
pub use reservations::Priority;
pub use reservations::Reservations;
pub use ringfort_collections::key::{Fingerprint, Hasher, Key};
pub use ringfort_heap::prefetch::{prefetch, prefetch_to_write};
pub use scan::Cursor;
pub use stripe_access::OwnedStripes;
pub use value::{Collection, Encoding, LargeValue, Packing, StringValue, Type, Value};

// The unit tests use the same allocator as the binary.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: ringfort_heap::Allocator = ringfort_heap::Allocator;
