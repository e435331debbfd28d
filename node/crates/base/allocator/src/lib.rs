//! Layer 1: mimalloc, tuned to keep resident memory low.

use std::ffi::c_long;

use libmimalloc_sys::{mi_collect, mi_option_set_default, mi_option_t};
pub use mimalloc::MiMalloc;

// Positions in `mi_option_e` in mimalloc.h 3.3. The bindings omit them because they differ between versions, so a test
// checks them against the linked library.
const PURGE_DELAY: mi_option_t = 15;
const PAGE_RECLAIM_ON_FREE: mi_option_t = 35;
const PAGE_FULL_RETAIN: mi_option_t = 36;

const DEFAULTS: [(mi_option_t, c_long); 3] = [
    // In milliseconds. Lets multi-megabyte manifest buffers be reused instead of being mapped again for each request.
    (PURGE_DELAY, 2000),
    // Dozens of blocking threads each have their own pages, so none of them should retain spare ones.
    (PAGE_FULL_RETAIN, 0),
    // For the same reason, a thread should not adopt pages that other threads abandoned.
    (PAGE_RECLAIM_ON_FREE, -1),
];

/// Sets the options that no `MIMALLOC_*` environment variable has set.
///
/// Call this before starting any thread: the options are not synchronized, and each thread's heap copies
/// `PAGE_FULL_RETAIN` when it is created. The main thread's heap already exists, so it retains two pages per size.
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
            ("UNRELATED", "[2000, 0, -1]"),
            ("MIMALLOC_PURGE_DELAY", "[7, 0, -1]"),
            ("MIMALLOC_RESET_DELAY", "[7, 0, -1]"),
            ("MIMALLOC_PAGE_FULL_RETAIN", "[2000, 7, -1]"),
            ("MIMALLOC_PAGE_RECLAIM_ON_FREE", "[2000, 0, 7]"),
        ] {
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.args(["each_variable_overrides", "--nocapture"]).env_clear().env(CHILD, "1").env(variable, "7");
            let output = String::from_utf8(child.output().unwrap().stdout).unwrap();
            assert!(output.contains(expected), "{variable}: {output}");
        }
    }
}
