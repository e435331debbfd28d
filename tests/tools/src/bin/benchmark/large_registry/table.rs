//! Prints each result as soon as it is known, because a run can take hours.

use std::time::Duration;

use crate::report::{number, print_header};

pub(super) struct Table {
    failed: Vec<String>,
}

pub(super) fn seconds(duration: Duration) -> String {
    format!("{} s", number(duration.as_secs_f64()))
}

impl Table {
    pub(super) fn start(size: &str) -> Table {
        println!("\n## Large registry\n\n{size}");
        print_header(&["Measurement", "Result"]);
        Table { failed: Vec::new() }
    }

    /// Returns whether the measurement succeeded.
    pub(super) fn add(&mut self, name: &str, result: Result<String, String>) -> bool {
        match &result {
            Ok(text) => println!("| {name} | {text} |"),
            Err(error) => {
                println!("| {name} | **Failed:** {} |", error.replace(['\n', '|'], " "));
                self.failed.push(name.trim().to_owned());
            }
        }
        result.is_ok()
    }

    pub(super) fn finish(self) -> Result<(), String> {
        if self.failed.is_empty() {
            return Ok(());
        }
        Err(format!("these measurements of the large registry failed: {}", self.failed.join("; ")))
    }
}
