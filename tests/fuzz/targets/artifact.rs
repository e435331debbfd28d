//! Fuzzes `checks::artifact`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::artifact::check(bytes));
