//! The tier: one file that holds the values for which the memory has no room.
//!
//! A value is appended, with its key, as a **record** to the open **segment**. A full segment is
//! written once, to any free **place** of the file, and never changed. Its place is free again when
//! nothing refers to it, which reference counts track: an entry owns a [`Record`], and whatever
//! still wants to read one has an [`Extent`]. The **collector** empties the segments that are mostly
//! garbage, by appending their live records again.
//!
//! All workers share a [`Tier`]. Deliberately absent: I/O, clocks, and the meaning of a value's
//! bytes. Nothing here survives a restart, so the format may change in any release.
//!
//! Source: Rosenblum and Ousterhout, "The Design and Implementation of a Log-Structured File
//! System", with its greedy choice of the segment to clean.

#![forbid(unsafe_code)]

mod format;
mod record;
mod segment;
mod space;
#[cfg(test)]
mod tests;
mod tier;

pub use format::{Damaged, KEY_BYTES_MAX, RecordContent, Records};
pub use record::{Extent, ExtentId, Location, Record};
pub use tier::{Room, SegmentList, SegmentWrite, Tier, TierUsage};

/// Segments start at multiples of this many bytes, in memory and in the file, as direct I/O needs.
pub const ALIGNMENT: usize = 4096;

fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    // No update under these mutexes can be left incomplete.
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
