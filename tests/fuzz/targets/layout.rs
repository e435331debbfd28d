//! Fuzzes `checks::layout`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::layout::check(bytes));
