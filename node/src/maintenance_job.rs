//! Lets a Job of the Helm chart run a destructive command only once. `helm rollback` creates an earlier Job again,
//! while the region is stopped and so shows no sign of life.

use std::io;
use std::path::Path;

use itertools::Itertools as _;

use crate::config::{Config, describe_io_error};
use crate::output::{CommandResult, fail};

/// The chart sets this to an id that a rollback repeats.
const ID_VARIABLE: &str = "MAINTENANCE_JOB_ID";
/// The ids of earlier Jobs in `storage.data`, one per line. It outlives `reset`.
const FILE_NAME: &str = "maintenance-jobs";
const IDS_MAX: usize = 1000;

/// Fails if this Job has run on the node's volume before, whether or not it succeeded.
pub(crate) fn ensure_first_run(config: &Config) -> CommandResult {
    let Ok(id) = std::env::var(ID_VARIABLE) else { return Ok(()) };
    let path = config.storage.data.join(FILE_NAME);
    match record(&path, &id) {
        Ok(true) => Ok(()),
        Ok(false) => Err(fail(
            "this maintenance Job has already run on this volume, so it is not repeated",
            "nothing was changed. After a rollback, start the pods with maintenance.enabled=false and empty \
             maintenance.args. To repeat the command on purpose, give the Job a new entry in podAnnotations",
        )),
        Err(error) => {
            let message = format!("cannot record this Job in {}: {}", path.display(), describe_io_error(&error));
            Err(fail(message, "nothing was changed; check the volume and its free space"))
        }
    }
}

/// Returns false if the id is already recorded.
fn record(path: &Path, id: &str) -> io::Result<bool> {
    let earlier = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        read => read?,
    };
    let line = id.escape_default().to_string();
    if earlier.lines().contains(&line.as_str()) {
        return Ok(false);
    }
    let text = earlier.lines().chain([line.as_str()]).tail(IDS_MAX).join("\n") + "\n";
    atomic_file::write(path, text).map(|()| true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_is_recognized_after_later_ones() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join(FILE_NAME);
        let results = ["a-1", "a-12", "a-1", "a-12", "a"].map(|id| record(&path, id).expect("the file is written"));
        assert_eq!(results, [true, true, false, false, true]);
    }
}
