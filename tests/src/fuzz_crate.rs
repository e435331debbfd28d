//! The crate root with which `tests/fuzz` compiles the parser checks without the rest of the test harness.

mod fuzz;

pub use fuzz::*;
