//! Fuzzes `checks::package_query`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::package_query::check(bytes));
