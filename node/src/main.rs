//! The `ringfort` program: reads the configuration, then runs a data node, a sentinel, a proxy or a
//! command-line tool.

mod resolver;

use std::process::ExitCode;

use ringfort_config::Invocation;

#[global_allocator]
static ALLOCATOR: ringfort_heap::Allocator = ringfort_heap::Allocator;

fn main() -> ExitCode {
    resolver::use_built_in_sources_only();
    // Abort on panic, so that the other workers do not wait forever for the one that panicked.
    let say = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        say(panic);
        std::process::abort();
    }));
    ringfort_commands::modules::register_types();
    let args = match ringfort_config::expand_subcommand(std::env::args_os()) {
        Ok(args) => args,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    };
    if let Some(code) = ringfort_check::run(args.iter().cloned()) {
        return code;
    }
    if let Some(code) = ringfort_tools::run(args.iter().cloned()) {
        return code;
    }
    match ringfort_config::from_args(args) {
        Err(error) => {
            eprint!("{error}");
            ExitCode::FAILURE
        }
        Ok(Invocation::Version) => {
            print!("{}", ringfort_process::version_line());
            ExitCode::SUCCESS
        }
        Ok(Invocation::Help) => {
            print!("{}", ringfort_config::HELP);
            ExitCode::SUCCESS
        }
        Ok(Invocation::Serve(loaded)) => ringfort_data::serve(*loaded),
        Ok(Invocation::Watch(loaded)) => ringfort_sentinel::serve(*loaded),
        Ok(Invocation::Forward(loaded)) => ringfort_proxy::serve(*loaded),
    }
}
