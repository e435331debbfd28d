//! Fuzzes `checks::vex`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::vex::check(bytes));
