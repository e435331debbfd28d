//! Fuzzes `checks::event_feed`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| checks::event_feed::check(bytes));
