//! Fuzzes `checks::short_digest`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::short_digest::check(bytes));
