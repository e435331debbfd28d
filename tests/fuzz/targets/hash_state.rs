//! Fuzzes `checks::hash_state`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::hash_state::check(bytes));
