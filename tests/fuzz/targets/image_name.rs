//! Fuzzes `checks::image_name`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::image_name::check(bytes));
