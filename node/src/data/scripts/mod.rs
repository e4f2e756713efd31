//! Scripts (EVAL, EVALSHA) and functions (FCALL): how they are stored and run.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`cache`], [`libraries`] | the scripts and function libraries, shared by all workers |
//! | [`compiled`] | one worker's Lua interpreter and compiled code |
//! | [`run`] | where a script runs, and which stripes it locks |
//! | [`time_slices`] | runs one script from start to end, in time slices |
//! | [`host`] | the commands that a script calls |
//! | [`undo`] | rolls back a script that has to restart |
//! | [`running`] | long-running scripts: BUSY and SCRIPT KILL |

mod cache;
mod compiled;
mod host;
mod libraries;
mod run;
mod running;
mod time_slices;
mod undo;

pub use cache::{Cache, Source, digest, read_digest, write_digest};
pub use compiled::{Scripts, check_library, check_script};
pub use libraries::{Functions, Library, LibraryPolicy};
pub use run::{run_inside, start};
pub use running::{BUSY_EVAL, Running};
