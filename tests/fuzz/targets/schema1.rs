//! Fuzzes `checks::schema1`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::schema1::check(bytes));
