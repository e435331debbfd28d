//! Fuzzes `checks::pem`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::pem::check(bytes));
