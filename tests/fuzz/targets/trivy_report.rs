//! Fuzzes `checks::trivy_report`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::trivy_report::check(bytes));
