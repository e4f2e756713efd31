//! A scratch file with direct I/O, which workers read at any offset without blocking.

mod device;
mod file;
mod reader;
mod ring;
mod threads;

pub use file::ScratchFile;
pub use reader::DiskReader;
