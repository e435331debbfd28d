//! Fuzzes `checks::pull_record`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::pull_record::check(bytes));
