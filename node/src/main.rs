//! The `ringfort` binary: reads the configuration, then runs a data node, a sentinel, a proxy or a
//! file check.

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

pub(crate) use ringfort_server::{notice, verbose, warning};

#[global_allocator]
static ALLOCATOR: ringfort_heap::Allocator = ringfort_heap::Allocator;

fn main() -> ExitCode {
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
