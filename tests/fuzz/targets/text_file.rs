//! Fuzzes `checks::text_file`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::text_file::check(bytes));
