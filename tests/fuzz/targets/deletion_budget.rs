//! Fuzzes `checks::deletion_budget`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::deletion_budget::check(bytes));
