//! Turns measurements and errors into findings. Does no I/O.

use admin::cluster::links;
use admin::types::{CheckResult, Finding, Link};
use consensus::{PathMtu, Profile};
use tls::tcp_info::TcpStats;

use super::link::Sample;
use crate::peer_probe::ProbeError;

pub(super) const QUORUM_HINT: &str = "start or reconnect a majority of the regions; if their addresses have \
    changed, set peer.via; if they are lost for good, run `cluster-cli recover`";
pub(super) const VOTERS_HINT: &str = "start or reconnect a majority of the voting nodes; if their addresses have \
    changed, set peer.via; if they are lost for good, run `cluster-cli recover`";
/// An offset that no working time service leaves.
const OFFSET_WARNING_MS: u64 = 1_000;
/// An offset at which regions begin to disagree on the validity of OIDC tokens and new certificates.
const OFFSET_FAILURE_MS: u64 = 30_000;
/// A warning needs both. A machine that stalls makes each connection retransmit, although nothing was lost.
const LOSS_WARNING_PERCENT: u64 = 3;
const LOSS_WARNING_PACKETS: u64 = 9;

#[derive(Clone, Copy, derive_more::Display)]
#[display(rename_all = "snake_case")]
pub(super) enum Check {
    Reachability,
    RoundTrip,
    Throughput,
    Mtu,
    PacketLoss,
    Clock,
    Certificate,
    Store,
    Backup,
    Dns,
    Quorum,
    Token,
    Region,
}

impl Check {
    pub(super) fn ok(self, message: impl ToString) -> Finding {
        self.finding(CheckResult::Ok, message.to_string(), "")
    }

    pub(super) fn skipped(self, message: impl ToString) -> Finding {
        self.finding(CheckResult::Skipped, message.to_string(), "")
    }

    pub(super) fn warning(self, message: impl ToString, hint: &str) -> Finding {
        self.finding(CheckResult::Warning, message.to_string(), hint)
    }

    pub(super) fn failed(self, message: impl ToString, hint: &str) -> Finding {
        self.finding(CheckResult::Failed, message.to_string(), hint)
    }

    fn finding(self, result: CheckResult, message: String, hint: &str) -> Finding {
        Finding { check: self.to_string(), result: result.into(), message, hint: hint.to_owned(), ..Finding::default() }
    }
}

/// Marks a failure as one that a join cannot get past.
pub(super) fn blocking(finding: Finding) -> Finding {
    Finding { blocks_join: finding.result() == CheckResult::Failed, ..finding }
}

pub(super) fn reachable(address: &str) -> Finding {
    Check::Reachability.ok(format!("connected to {address}"))
}

pub(super) fn unreachable(address: &str, error: &ProbeError) -> Finding {
    let hint = match error {
        ProbeError::InvalidAddress => "use the node's peer address, such as paris.example.com:7000",
        ProbeError::Unresolved => "create the DNS record, or correct the name in peer.address or peer.via",
        ProbeError::Refused => {
            "start that node, and check that this address leads to its peer.listen; if it has moved, set peer.via"
        }
        ProbeError::NoRoute => "check the route to that host, or set its peer.address to an address that has one",
        ProbeError::TimedOut => "allow TCP to that port in the firewall, and check that the node is not frozen",
        ProbeError::WrongProtocol => {
            "check that this is the peer port of a member and not the registry port, and that no proxy terminates TLS"
        }
        ProbeError::Untrusted | ProbeError::WrongNode => {
            "set that node's peer.address to an address at which other machines reach it, or correct peer.via"
        }
        ProbeError::Rejected(_) => "read that node's log, then retry",
    };
    let check = match error {
        ProbeError::Unresolved => Check::Dns,
        ProbeError::Untrusted => Check::Certificate,
        _ => Check::Reachability,
    };
    check.failed(format!("{address:.300} is unreachable: {error}"), hint)
}

pub(super) fn measured(address: &str, sample: &Sample, profile: Profile) -> Vec<Finding> {
    vec![reachable(address), round_trip(sample, profile), clock(sample)]
}

/// A link that could be faster still works, so this is never a warning.
pub(super) fn throughput(link: &Link) -> Finding {
    Check::Throughput.finding(CheckResult::Ok, links::describe(link), &links::advice(link).unwrap_or_default())
}

pub(super) fn mtu(found: PathMtu) -> Finding {
    match found {
        PathMtu::Full => Check::Mtu.ok("full-sized packets arrive"),
        PathMtu::Limited(mtu) => Check::Mtu.failed(
            format!("the path {}", links::describe_mtu(mtu)),
            &format!("set the MTU of both machines to {mtu}, or clamp the TCP MSS on the tunnel between them"),
        ),
        PathMtu::Unknown => {
            Check::Mtu.warning("a long message got no response", "check the path's MTU and its packet loss")
        }
    }
}

/// `None` if nothing was sent, or if the system has no TCP statistics.
pub(super) fn loss(&TcpStats { sent_packets, lost_packets, .. }: &TcpStats) -> Option<Finding> {
    let percent = (lost_packets * 100).checked_div(sent_packets)?;
    let message = format!("{lost_packets} of {sent_packets} packets were lost");
    Some(if percent >= LOSS_WARNING_PERCENT && lost_packets >= LOSS_WARNING_PACKETS {
        Check::PacketLoss.warning(message, "find where the path loses packets, for example with `mtr`")
    } else {
        Check::PacketLoss.ok(message)
    })
}

fn round_trip(sample: &Sample, profile: Profile) -> Finding {
    // A node that joins with `auto` gets the `lan` values from a cluster that has not opted in.
    let profile = if profile == Profile::Auto && sample.profile == "lan" { Profile::Lan } else { profile };
    let (name, limit, ms) = (profile.name(), profile.round_trip_limit(), sample.round_trip.as_secs_f64() * 1000.0);
    let faster = "use a faster network path between these regions";
    let derive = "run `cluster-cli timing auto` and remove raft.profile from every node, or set it to \"wan\"";
    let (comfortable, hint) = match profile {
        Profile::Auto => (limit * 4 / 5, faster),
        Profile::Lan => (limit / 2, derive),
        Profile::Wan => (limit * 3 / 5, faster),
    };
    let describe =
        |relation| format!("{ms:.1} ms {relation} the {} ms limit of raft.profile {name}", limit.as_millis());
    if sample.round_trip >= limit {
        Check::RoundTrip.failed(describe("exceeds"), hint)
    } else if sample.round_trip >= comfortable {
        Check::RoundTrip.warning(describe("is close to"), hint)
    } else if sample.profile != name {
        let message = format!("raft.profile is {name} here and {:.20} on the peer", sample.profile);
        Check::RoundTrip.warning(message, "use the same raft.profile on every node, to avoid needless elections")
    } else {
        Check::RoundTrip.ok(describe("is within"))
    }
}

fn clock(sample: &Sample) -> Finding {
    let offset_ms = sample.offset_ms;
    let direction = if offset_ms < 0 { "behind" } else { "ahead" };
    let message = format!("the peer's clock is {:.3} s {direction}", offset_ms.unsigned_abs() as f64 / 1000.0);
    let hint = "synchronize both machines with NTP; `timedatectl` shows which one is not synchronized";
    let uncertainty_ms = u64::try_from(sample.round_trip.as_millis() / 2).unwrap_or(u64::MAX);
    match offset_ms.unsigned_abs().saturating_sub(uncertainty_ms) {
        ..OFFSET_WARNING_MS => Check::Clock.ok(message),
        OFFSET_WARNING_MS..OFFSET_FAILURE_MS => Check::Clock.warning(message, hint),
        _ => Check::Clock.failed(message, hint),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use CheckResult::{Failed, Ok, Warning};

    use super::*;

    fn sample(ms: u64, offset_ms: i64, profile: &str) -> Sample {
        Sample { round_trip: Duration::from_millis(ms), offset_ms, profile: profile.to_owned() }
    }

    #[test]
    fn round_trip_is_checked_against_the_profile() {
        let lan = [49, 50, 100].map(|ms| round_trip(&sample(ms, 0, "lan"), Profile::Lan).result());
        let wan = [299, 300, 500].map(|ms| round_trip(&sample(ms, 0, "wan"), Profile::Wan).result());
        let auto = [399, 400, 500].map(|ms| round_trip(&sample(ms, 0, "auto"), Profile::Auto).result());
        assert_eq!([lan, wan, auto], [[Ok, Warning, Failed]; 3]);
    }

    #[test]
    fn only_sustained_packet_loss_warns() {
        let results = [(0, 0), (0, 250), (8, 80), (9, 310), (9, 250), (25, 250)].map(|(lost_packets, sent_packets)| {
            loss(&TcpStats { sent_packets, lost_packets, ..TcpStats::default() }).map(|finding| finding.result())
        });
        assert_eq!(results, [None, Some(Ok), Some(Ok), Some(Ok), Some(Warning), Some(Warning)]);
    }

    #[test]
    fn mixed_profiles_warn() {
        assert_eq!(round_trip(&sample(1, 0, "wan"), Profile::Lan).result(), Warning);
    }

    #[test]
    fn clock_offset_is_checked_in_both_directions() {
        let offsets = [999, -1_000, 30_000, i64::MIN];
        let results = offsets.map(|offset| clock(&sample(0, offset, "lan")).result());
        assert_eq!(results, [Ok, Warning, Failed, Failed]);
    }

    #[test]
    fn slow_response_is_not_a_clock_offset() {
        assert_eq!(clock(&sample(3_000, 1_500, "lan")).result(), Ok);
    }
}
