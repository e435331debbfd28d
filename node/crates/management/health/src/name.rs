//! Combines what several nodes have found out about the registry's DNS name.
//!
//! One node's resolver or firewall may hide what clients can reach, so a check fails only if it passes for no node.

use itertools::Itertools as _;
use proto::admin::{CheckResult, Finding, NameReport};
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::{Cluster, MemberEntry};

/// The values of `Finding::check`.
pub const DELEGATION: &str = "delegation";
pub const NAME_SERVER: &str = "name_server";
pub const ADDRESS: &str = "address";
pub const REGISTRY_PORT: &str = "registry_port";
pub const CERTIFICATE: &str = "certificate";

/// The result that wins comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Ok,
    Warning,
    Failed,
    Skipped,
}

impl From<CheckResult> for Outcome {
    fn from(result: CheckResult) -> Outcome {
        match result {
            CheckResult::Ok => Outcome::Ok,
            CheckResult::Warning => Outcome::Warning,
            CheckResult::Failed => Outcome::Failed,
            CheckResult::Skipped => Outcome::Skipped,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct NameCheck {
    /// `delegation`, `name_server`, `address`, `registry_port` or `certificate`.
    pub check: String,
    /// Null for the delegation.
    pub member: Option<String>,
    pub result: Outcome,
    pub message: String,
    /// Empty if nothing needs to be done.
    pub next_step: String,
}

fn reports(cluster: &Cluster) -> impl Iterator<Item = &NameReport> {
    cluster.reachable_nodes().filter_map(|node| node.name_report.as_ref())
}

/// The delegation comes first. A member that is down is left out, because that is a problem of its own.
pub fn checks(cluster: &Cluster) -> Vec<NameCheck> {
    // A check that began before the member's node started says nothing about that node.
    let is_current = |report: &NameReport, finding: &Finding| {
        let is_subject = |entry: &MemberEntry<'_>| entry.name == finding.peer_member;
        let node = cluster.members().find(is_subject).and_then(|entry| entry.node());
        finding.peer_member.is_empty() || node.is_some_and(|node| node.uptime_ms > report.age_ms)
    };
    let current = reports(cluster).flat_map(|report| report.findings.iter().filter(move |it| is_current(report, it)));
    let mut checks: Vec<NameCheck> = Vec::new();
    for finding in current {
        let new = NameCheck {
            check: finding.check.clone(),
            member: Some(finding.peer_member.clone()).filter(|member| !member.is_empty()),
            result: finding.result().into(),
            message: finding.message.clone(),
            next_step: finding.hint.clone(),
        };
        match checks.binary_search_by(|known| (&known.member, &known.check).cmp(&(&new.member, &new.check))) {
            Ok(index) if new.result < checks[index].result => checks[index] = new,
            Ok(_) => {}
            Err(index) => checks.insert(index, new),
        }
    }
    checks
}

/// The members whose name servers the parent zone lists, as far as the nodes know.
pub fn delegated_members(cluster: &Cluster) -> Vec<MemberEntry<'_>> {
    let names = reports(cluster).flat_map(|report| &report.delegated_members).collect_vec();
    cluster.members().filter(|entry| names.iter().any(|name| *name == entry.name)).collect()
}

#[cfg(test)]
mod tests {
    use proto::admin::ClusterStatusResponse;

    use super::*;
    use crate::fixtures::{node_of, received, response, stop};
    use crate::problems::health_problems;

    /// Paris and oslo have checked tokyo's port 5 s ago, with these results.
    fn checked(results: [CheckResult; 2]) -> ClusterStatusResponse {
        let mut response = response("paris: paris*; oslo: oslo*; tokyo: tokyo*");
        node_of(&mut response, "tokyo").status.as_mut().unwrap().uptime_ms = 60_000;
        for (observer, result) in ["paris", "oslo"].into_iter().zip(results) {
            let (check, peer_member) = (REGISTRY_PORT.to_owned(), "tokyo".to_owned());
            let findings = vec![Finding { check, peer_member, result: result.into(), ..Finding::default() }];
            let report = NameReport { findings, age_ms: 5_000, ..NameReport::default() };
            node_of(&mut response, observer).status.as_mut().unwrap().name_report = Some(report);
        }
        response
    }

    fn codes(response: ClusterStatusResponse) -> Vec<String> {
        health_problems(&received(response)).into_iter().map(|problem| problem.code).collect()
    }

    #[test]
    fn check_fails_only_if_it_passes_for_no_node() {
        assert_eq!(codes(checked([CheckResult::Failed, CheckResult::Ok])), [""; 0]);
        assert_eq!(codes(checked([CheckResult::Failed; 2])), ["registry_unreachable"]);
        assert_eq!(codes(checked([CheckResult::Skipped, CheckResult::Failed])), ["registry_unreachable"]);
    }

    #[test]
    fn member_that_is_down_or_has_restarted_is_not_blamed_for_its_port() {
        let mut response = checked([CheckResult::Failed; 2]);
        node_of(&mut response, "tokyo").status.as_mut().unwrap().uptime_ms = 1_000;
        assert_eq!(codes(response.clone()), [""; 0]);
        stop(&mut response, "tokyo");
        assert_eq!(codes(response), ["node_unreachable"]);
    }
}
