//! Fuzzes `checks::purl`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::purl::check(bytes));
