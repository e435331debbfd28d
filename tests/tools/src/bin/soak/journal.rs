//! Counts operations and violations, and prints what happens.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::UNIX_EPOCH;

use futures_util::FutureExt as _;
use tests::registry::RegistryError;
use tokio::time::Instant;

/// Further violations with the same subject are only counted.
const PRINTED_PER_SUBJECT: u64 = 20;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Operation {
    Read,
    CacheRead,
    Pull,
    CachePull,
    Push,
    AbandonedUpload,
    Deletion,
    Restore,
}

impl Operation {
    pub(crate) const ALL: [Operation; 8] = [
        Operation::Read,
        Operation::CacheRead,
        Operation::Pull,
        Operation::CachePull,
        Operation::Push,
        Operation::AbandonedUpload,
        Operation::Deletion,
        Operation::Restore,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Operation::Read => "Tag read",
            Operation::CacheRead => "Tag read through the cache",
            Operation::Pull => "Image pull",
            Operation::CachePull => "Image pull through the cache",
            Operation::Push => "Image push",
            Operation::AbandonedUpload => "Abandoned upload",
            Operation::Deletion => "Deletion",
            Operation::Restore => "Restore from the trash",
        }
    }
}

#[derive(Clone, Default)]
pub(crate) struct Counts {
    /// Correct responses, without the stale ones.
    pub(crate) checked: u64,
    pub(crate) stale: u64,
    pub(crate) retryable: u64,
    pub(crate) last_retryable: String,
}

#[derive(Clone, Default)]
pub(crate) struct Totals {
    pub(crate) operations: BTreeMap<Operation, Counts>,
    /// Counts by subject.
    pub(crate) violations: BTreeMap<String, u64>,
}

impl Totals {
    pub(crate) fn checked(&self) -> u64 {
        self.operations.values().map(|counts| counts.checked).sum()
    }
}

pub(crate) struct Journal {
    pub(crate) started: Instant,
    totals: Mutex<Totals>,
}

impl Journal {
    pub(crate) fn start() -> Journal {
        Journal { started: Instant::now(), totals: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Totals> {
        self.totals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn totals(&self) -> Totals {
        self.lock().clone()
    }

    pub(crate) fn minutes(&self) -> f64 {
        self.started.elapsed().as_secs_f64() / 60.0
    }

    /// Prints a line with the time of day, by which the nodes' logs can be searched.
    pub(crate) fn log(&self, text: &str) {
        let seconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let time = format!("{:02}:{:02}:{:02}Z", seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
        println!("{time} {:5.1} min  {text}", self.minutes());
    }

    pub(crate) fn violation(&self, subject: &str, text: &str) {
        let mut totals = self.lock();
        let count = totals.violations.entry(subject.to_owned()).or_default();
        *count += 1;
        if *count <= PRINTED_PER_SUBJECT {
            self.log(&format!("VIOLATION: {subject}: {text}"));
        }
    }

    /// Counts an operation, and returns true if it succeeded. `Ok` holds whether the response was marked stale.
    pub(crate) fn record(&self, operation: Operation, node: &str, result: Result<bool, RegistryError>) -> bool {
        if let Err(RegistryError::Unexpected(text)) = &result {
            self.violation(&format!("{} at {node}", operation.name()), text);
            return false;
        }
        let mut totals = self.lock();
        let counts = totals.operations.entry(operation).or_default();
        match &result {
            Ok(false) => counts.checked += 1,
            Ok(true) => counts.stale += 1,
            Err(error) => {
                counts.retryable += 1;
                counts.last_retryable = format!("{node}: {error:?}");
            }
        }
        result.is_ok()
    }

    /// Turns a panic, such as a timeout of the harness, into a violation, so that the run can continue.
    pub(crate) async fn guard<T>(&self, subject: &str, step: impl Future<Output = T>) -> Option<T> {
        match AssertUnwindSafe(step).catch_unwind().await {
            Ok(value) => Some(value),
            Err(panic) => {
                self.violation(subject, panic.downcast_ref::<String>().map_or("see the panic above", String::as_str));
                None
            }
        }
    }
}
