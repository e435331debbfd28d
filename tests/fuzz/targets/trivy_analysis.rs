//! Fuzzes `checks::trivy_analysis`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::trivy_analysis::check(bytes));
