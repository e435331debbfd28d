//! Reads the CPU time of a registry that runs on this machine.

use crate::Failure;

/// `USER_HZ`, the unit of times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;

/// The user and system time that these processes have used so far.
pub(crate) fn seconds(pids: &[u32]) -> Result<f64, Failure> {
    let mut ticks = 0;
    for pid in pids {
        let path = format!("{pid}/stat");
        let failure = |reason: &str| {
            let hint = "pass the id of a running process on this Linux machine with --server-pid";
            Failure::failed(format!("cannot read the CPU time of process {pid}: /proc/{path}: {reason}"), hint)
        };
        let stat = platform::process::read_proc(&path).map_err(|error| failure(&error.to_string()))?;
        ticks += parse_ticks(&stat).ok_or_else(|| failure("unknown format"))?;
    }
    Ok(ticks as f64 / TICKS_PER_SECOND)
}

/// Adds fields 14 and 15 of proc_pid_stat(5). They follow the process name, which may contain any character.
fn parse_ticks(stat: &str) -> Option<u64> {
    let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(11).map(|field| field.parse::<u64>().ok());
    Some(fields.next()?? + fields.next()??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_and_system_time_are_added_whatever_the_process_name() {
        assert_eq!(parse_ticks("7 (a) b) S 1 7 7 0 -1 4194560 90 0 3 0 120 34 5 6 20 0"), Some(154));
        assert_eq!(parse_ticks("7 (a) S 1 7"), None);
    }
}
