//! The validation of append-only files (AOF) on disk, shared by startup and `ringfort check` so
//! that both reach the same verdict. Everything here blocks.

pub mod layout;
pub mod tail;
