//! The `ringfort` binary.

mod resolver;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: ringfort_heap::Allocator = ringfort_heap::Allocator;

fn main() -> ExitCode {
    resolver::use_built_in_sources_only();
    ringfort_node::run()
}
