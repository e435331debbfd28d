//! Fuzzes `checks::dns_query`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::dns_query::check(bytes));
