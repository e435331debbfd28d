//! Merges the answers of the nodes into one page, and finds what they leave out.

use std::cmp::Reverse;

use health::units::timestamp;

use crate::activity::pulls::Cursor;
use crate::types::{PullGap, PullLogEntry, ReadPullLogResponse};

pub(super) const UNREACHABLE: &str = "unreachable";

pub(super) enum Failure {
    Unreachable(String),
    OldRelease,
}

pub(super) struct Answer {
    pub(super) region: String,
    pub(super) member: String,
    pub(super) result: Result<ReadPullLogResponse, Failure>,
}

/// The page ends where the first node stopped, because that node may have more pulls beyond it.
pub(super) fn page(answers: Vec<Answer>, limit: usize) -> (Vec<PullLogEntry>, Option<String>) {
    let mut end = None;
    let mut entries = Vec::new();
    for Answer { region, member, result } in answers {
        let Ok(response) = result else { continue };
        end = end.max(response.next.as_deref().and_then(Cursor::parse));
        for mut entry in response.entries {
            let Some(pull) = &mut entry.pull else { continue };
            pull.region.clone_from(&region);
            pull.member.clone_from(&member);
            entries.push((Cursor::parse(&pull.id), entry));
        }
    }
    entries.retain(|(cursor, _)| *cursor >= end);
    entries.sort_by_key(|(cursor, _)| Reverse(*cursor));
    if entries.len() > limit {
        entries.truncate(limit);
        end = entries.last().and_then(|(cursor, _)| *cursor);
    }
    (entries.into_iter().map(|(_, entry)| entry).collect(), end.map(|cursor| cursor.to_string()))
}

/// `removed` has the ids of the nodes that have left the cluster.
pub(super) fn gaps(answers: &[Answer], removed: &[u64], since_ms: u64) -> Vec<PullGap> {
    let current = answers.iter().filter_map(|answer| gap_of_member(answer, since_ms));
    current.chain(removed.iter().filter_map(|node| gap_of_removed_node(answers, *node, since_ms))).collect()
}

fn gap_of_member(Answer { region, member, result }: &Answer, since_ms: u64) -> Option<PullGap> {
    let (cause, complete_since_ms, problem) = match result {
        Err(Failure::Unreachable(cause)) => (UNREACHABLE, None, format!("did not answer: {cause}")),
        Err(Failure::OldRelease) => ("old_release", None, "runs a release that records no pulls".to_owned()),
        Ok(response) if response.is_off => ("off", None, "records no pulls, because `pulls.keep` is off".to_owned()),
        Ok(ReadPullLogResponse { complete_since_ms: start, .. }) if *start > since_ms => {
            ("shorter", Some(*start), format!("has a complete record only since {} UTC", timestamp(*start)))
        }
        Ok(_) => return None,
    };
    let place = if region.is_empty() || region == member { String::new() } else { format!(" in {region}") };
    let message = format!("{member}{place} {problem}");
    Some(PullGap { member: member.clone(), cause: cause.to_owned(), complete_since_ms, message })
}

/// A node that was down, or that joined afterwards, learned of the removal late. So the earliest time counts.
fn gap_of_removed_node(answers: &[Answer], node: u64, since_ms: u64) -> Option<PullGap> {
    let known = answers.iter().filter_map(|answer| answer.result.as_ref().ok()).flat_map(|response| &response.removals);
    let removal = known.filter(|removal| removal.node == node).min_by_key(|removal| removal.at_ms);
    let at_ms = removal.map(|removal| removal.at_ms);
    if at_ms.is_some_and(|at_ms| at_ms < since_ms) {
        return None;
    }
    let member = removal.map(|removal| removal.member.clone()).unwrap_or_default();
    let owner = if member.is_empty() { String::new() } else { format!(" of {member}") };
    let time = at_ms.map(|at_ms| format!(" by {} UTC", timestamp(at_ms))).unwrap_or_default();
    let message = format!("node {node}{owner} was removed{time}, and its record with it");
    Some(PullGap { member, cause: "removed".to_owned(), complete_since_ms: at_ms, message })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{PullLogRemoval, PullRecord};

    fn answer(member: &str, result: Result<ReadPullLogResponse, Failure>) -> Answer {
        Answer { region: "paris".to_owned(), member: member.to_owned(), result }
    }

    fn with_pulls(node: u64, times: &[u64], next: Option<u64>) -> Answer {
        let id = |at_ms: u64| format!("{at_ms}-0-{node}");
        let entry = |at_ms: &u64| PullLogEntry {
            pull: Some(PullRecord { id: id(*at_ms), at_ms: *at_ms, ..PullRecord::default() }),
            revision: 0,
        };
        let entries = times.iter().map(entry).collect();
        answer("paris", Ok(ReadPullLogResponse { entries, next: next.map(id), ..ReadPullLogResponse::default() }))
    }

    fn times(answers: Vec<Answer>) -> (Vec<u64>, Option<String>) {
        let (entries, next) = page(answers, 3);
        (entries.into_iter().map(|entry| entry.pull.unwrap().at_ms).collect(), next)
    }

    #[test]
    fn page_has_the_newest_pulls_of_all_nodes() {
        let answers = vec![with_pulls(1, &[9, 2], None), with_pulls(2, &[10, 5], None)];
        assert_eq!(times(answers), (vec![10, 9, 5], Some("5-0-2".to_owned())));
    }

    #[test]
    fn page_ends_where_a_node_stopped_searching() {
        let answers = vec![with_pulls(1, &[9, 2], None), with_pulls(2, &[], Some(7))];
        assert_eq!(times(answers), (vec![9], Some("7-0-2".to_owned())));
    }

    #[test]
    fn every_node_whose_pulls_may_be_missing_is_named() {
        let removals = |times: &[(u64, u64)]| {
            Vec::from_iter(times.iter().map(|&(node, at_ms)| PullLogRemoval { node, member: "lima".to_owned(), at_ms }))
        };
        let complete =
            ReadPullLogResponse { complete_since_ms: 100, removals: removals(&[(7, 50)]), ..Default::default() };
        let shorter = ReadPullLogResponse {
            complete_since_ms: 101,
            removals: removals(&[(7, 101), (8, 120)]),
            ..Default::default()
        };
        let answers = [
            answer("a", Ok(complete)),
            answer("b", Ok(shorter)),
            answer("c", Ok(ReadPullLogResponse { is_off: true, ..Default::default() })),
            answer("d", Err(Failure::OldRelease)),
            answer("e", Err(Failure::Unreachable("timed out".to_owned()))),
        ];
        let found = gaps(&answers, &[7, 8, 9], 100);
        let found = Vec::from_iter(found.iter().map(|gap| format!("{} {}", gap.member, gap.cause)));
        assert_eq!(found, ["b shorter", "c off", "d old_release", "e unreachable", "lima removed", " removed"]);
    }
}
