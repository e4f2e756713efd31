//! Slot migration without IO: moves all keys of a set of slots to another node while clients modify
//! them.
//!
//! On the source, a [`SlotExporter`] turns the keys and their changes into commands. On the target,
//! a [`SlotImporter`] runs the commands in a staging key space, which clients cannot see until the
//! node owns the slots. The two are connected only by one byte stream per target worker.
//!
//! Not in this module: connections and slot ownership.

mod export;
mod import;
mod large_value;
mod target_reads;
#[cfg(test)]
mod tests;

pub use export::{ColdBatch, ExportStep, QueuePositions, SlotExporter};
pub use import::{ImportPosition, SlotImporter};
