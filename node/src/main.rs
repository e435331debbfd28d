//! `longshore-node`: one node of the registry.

use std::process::ExitCode;

use allocator::Allocator;
use clap::Parser;

/// mimalloc suits this workload, in which state and log pages are often freed by a different thread than the one that
/// allocated them.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    allocator::configure();
    if std::env::var_os("LONGSHORE_TEST_COUNT_HEAP").is_some() {
        allocator::start_counting();
    }
    node::run::main(node::arguments::Arguments::parse())
}
