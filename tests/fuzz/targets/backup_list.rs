//! Fuzzes `checks::backup_list`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::backup_list::check(bytes));
