//! Fuzzes `checks::workloads`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::workloads::check(bytes));
