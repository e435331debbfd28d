//! Fuzzes `checks::backup_object`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::backup_object::check(bytes));
