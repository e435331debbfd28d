//! Fuzzes `checks::upstream_response`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::upstream_response::check(bytes));
