//! Scripts (EVAL, EVALSHA) and functions (FCALL): how they are stored and run.
//!
//! | module | purpose |
//! | --- | --- |
//! | [`cache`], [`libraries`] | the scripts and function libraries, shared by all workers |
//! | [`compiled`] | one worker's Lua interpreter and compiled code |
//! | [`loaded`] | function libraries in an interpreter, and the one interpreter of the stateful ones |
//! | [`run`] | where a script runs, and which stripes it locks |
//! | [`inline`] | the scripts of a transaction that is not a task |
//! | [`time_slices`] | runs one script from start to end, in time slices |
//! | [`host`] | the commands that a script calls |
//! | [`hints`] | the scripts that are likely to need the whole node, or no undo log |
//! | [`undo`] | rolls back a script that has to restart |
//! | [`reports`] | keeps a restart from repeating its log lines and statistics |
//! | [`running`] | long-running scripts: BUSY and SCRIPT KILL |

mod cache;
mod compiled;
mod error;
mod hints;
mod host;
mod inline;
mod libraries;
mod loaded;
mod reports;
mod run;
mod running;
mod time_slices;
mod undo;

pub use cache::{Cache, Source, digest, read_digest, write_digest};
pub use compiled::Scripts;
pub use error::SourceError;
pub(crate) use inline::InlineScripts;
pub use libraries::{Functions, Library, LibraryPolicy};
pub use loaded::{StatefulLibraries, check_library};
pub use reports::Reports;
pub use run::{run_inside, start};
pub use running::{BUSY_EVAL, Running, RunningScript};

/// Writes a script's `redis.log` message to the server log.
fn log(level: ringfort_script::LogLevel, text: &str) {
    use ringfort_script::LogLevel;
    use ringfort_server::log::Level;
    let level = match level {
        LogLevel::Debug => Level::Debug,
        LogLevel::Verbose => Level::Verbose,
        LogLevel::Notice => Level::Notice,
        LogLevel::Warning => Level::Warning,
    };
    ringfort_server::log::log(level, format_args!("{text}"));
}
