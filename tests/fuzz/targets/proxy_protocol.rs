//! Fuzzes `checks::proxy_protocol`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::proxy_protocol::check(bytes));
