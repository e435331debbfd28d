//! The result of a rollout.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Outcome {
    pub failures: Failures,
    /// From the start of the first client to the end of the last.
    pub duration: Duration,
    /// The most layers that were being transferred at once.
    pub peak_transfers: usize,
    /// For a connection, for a piece of a body, and for the response headers of each step.
    pub longest_waits: BTreeMap<&'static str, Duration>,
}

/// Why one client gave up.
#[derive(Debug)]
pub(super) struct Failure {
    /// The step and the reason, such as `layer GET: status 429`. It names nothing that differs between clients.
    pub(super) cause: String,
    /// The body of an error response, or empty.
    pub(super) detail: String,
}

/// The clients that failed, by cause. Displays one line per cause.
#[derive(Clone, Debug, Default)]
pub struct Failures(BTreeMap<String, Group>);

#[derive(Clone, Debug)]
struct Group {
    clients: usize,
    first_detail: String,
}

impl Failures {
    pub(super) fn add(&mut self, failure: Failure) {
        self.0.entry(failure.cause).or_insert(Group { clients: 0, first_detail: failure.detail }).clients += 1;
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of clients that failed.
    pub fn clients(&self) -> usize {
        self.0.values().map(|group| group.clients).sum()
    }

    /// Each cause with its number of clients.
    pub fn causes(&self) -> Vec<(&str, usize)> {
        self.0.iter().map(|(cause, group)| (cause.as_str(), group.clients)).collect()
    }
}

impl fmt::Display for Failures {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (cause, Group { clients, first_detail }) in &self.0 {
            let separator = if first_detail.is_empty() { "" } else { ", such as " };
            writeln!(formatter, "{clients} × {cause}{separator}{first_detail}")?;
        }
        Ok(())
    }
}
