//! Fuzzes `checks::expiry_rules`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::expiry_rules::check(bytes));
