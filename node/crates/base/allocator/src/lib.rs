//! Layer 1: mimalloc, tuned to keep resident memory low.
//!
//! ```text
//! counting    the allocator, which can count the bytes in use
//! ```

mod counting;

use std::ffi::c_long;

use libmimalloc_sys::{
    mi_collect, mi_option_arena_purge_mult, mi_option_page_full_retain, mi_option_page_reclaim_on_free,
    mi_option_purge_delay, mi_option_set_default, mi_option_t,
};

pub use self::counting::{Allocator, HeapUsage, start_counting, take_heap_usage};

const DEFAULTS: [(mi_option_t, c_long); 4] = [
    // In milliseconds. Lets multi-megabyte manifest buffers be reused instead of being mapped again for each request.
    (mi_option_purge_delay, 2000),
    // mimalloc multiplies that delay by this factor, which is 4 by default.
    (mi_option_arena_purge_mult, 1),
    // Dozens of blocking threads each have their own pages, so none of them should retain spare ones.
    (mi_option_page_full_retain, 0),
    // For the same reason, a thread should not adopt pages that other threads abandoned.
    (mi_option_page_reclaim_on_free, -1),
];

/// Sets the options that no `MIMALLOC_*` environment variable has set.
///
/// Call this before starting any thread: the options are not synchronized, and each thread's heap copies
/// `page_full_retain` when it is created. The main thread's heap already exists, so it retains two pages per size.
#[expect(unsafe_code)]
pub fn configure() {
    for (option, value) in DEFAULTS {
        // SAFETY: mimalloc checks the index and stores an integer, which no other thread can be reading yet.
        unsafe { mi_option_set_default(option, value) };
    }
}

/// Returns memory to the OS that has been free for the purge delay, whichever thread freed it. mimalloc does this by
/// itself only when it releases a page, so an idle process must call this periodically.
#[expect(unsafe_code)]
pub fn collect() {
    // SAFETY: `mi_collect` is thread-safe and has no preconditions.
    unsafe { mi_collect(false) };
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// mimalloc reads the environment before `main`, so this test runs itself in a child process for each case.
    #[test]
    #[expect(unsafe_code)]
    fn each_variable_overrides_the_option_with_its_number() {
        const CHILD: &str = "LONGSHORE_TEST_PRINT_OPTIONS";
        if std::env::var_os(CHILD).is_some() {
            configure();
            // SAFETY: no other thread of this process uses mimalloc.
            return println!("{:?}", DEFAULTS.map(|(option, _)| unsafe { libmimalloc_sys::mi_option_get(option) }));
        }
        for (variable, expected) in [
            ("UNRELATED", "[2000, 1, 0, -1]"),
            ("MIMALLOC_PURGE_DELAY", "[7, 1, 0, -1]"),
            ("MIMALLOC_RESET_DELAY", "[7, 1, 0, -1]"),
            ("MIMALLOC_ARENA_PURGE_MULT", "[2000, 7, 0, -1]"),
            ("MIMALLOC_PAGE_FULL_RETAIN", "[2000, 1, 7, -1]"),
            ("MIMALLOC_PAGE_RECLAIM_ON_FREE", "[2000, 1, 0, 7]"),
        ] {
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.args(["each_variable_overrides", "--nocapture"]).env_clear().env(CHILD, "1").env(variable, "7");
            let output = String::from_utf8(child.output().unwrap().stdout).unwrap();
            assert!(output.contains(expected), "{variable}: {output}");
        }
    }
}
