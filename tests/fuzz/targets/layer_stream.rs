//! Fuzzes `checks::layer_stream`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::layer_stream::check(bytes));
