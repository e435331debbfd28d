//! Fuzzes `checks::past_time`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::past_time::check(bytes));
