//! Startup, shutdown, logging and system limits.

mod io_backend;
mod log_lines;
mod startup_and_shutdown;
mod subcommands;
mod system_limits;
mod unrelated_files;
