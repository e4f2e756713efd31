//! The `ringfort` program: reads the configuration, then runs a data node, a sentinel, a proxy or a
//! file check.
//!
//! This is a library only so that the fuzz targets can reach the configuration parser.

mod acl;
mod aof;
mod cgroup;
mod check;
mod cluster;
mod config;
mod data;
mod disk;
#[cfg(test)]
mod manual;
mod proxy;
mod random;
mod reconfigure;
mod sentinel;
mod startup;

use std::process::ExitCode;

#[doc(hidden)]
pub use config::fuzzing::{ParsedConfig, parse_config};
pub(crate) use ringfort_server::{notice, verbose, warning};

// The unit tests use the same allocator as the binary.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: ringfort_heap::Allocator = ringfort_heap::Allocator;

/// Runs the program with the arguments of this process. The global allocator must be
/// [`ringfort_heap::Allocator`].
pub fn run() -> ExitCode {
    // Abort on panic, so that the other workers do not wait forever for the one that panicked.
    let say = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        say(panic);
        std::process::abort();
    }));
    if let Some(code) = check::run(std::env::args_os()) {
        return code;
    }
    match config::from_args(std::env::args_os()) {
        Err(error) => {
            eprint!("{error}");
            ExitCode::FAILURE
        }
        Ok(config::Invocation::Version) => {
            print!("{}", startup::version_line());
            ExitCode::SUCCESS
        }
        Ok(config::Invocation::Help) => {
            print!("{}", config::HELP);
            ExitCode::SUCCESS
        }
        Ok(config::Invocation::Serve(loaded)) => data::serve(*loaded),
        Ok(config::Invocation::Watch(loaded)) => sentinel::serve(*loaded),
        Ok(config::Invocation::Forward(loaded)) => proxy::serve(*loaded),
    }
}
