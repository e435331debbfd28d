//! Fuzzes `checks::htpasswd`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::htpasswd::check(bytes));
