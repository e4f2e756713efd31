//! The `ringfort` binary.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: ringfort_heap::Allocator = ringfort_heap::Allocator;

fn main() -> ExitCode {
    ringfort_node::run()
}
