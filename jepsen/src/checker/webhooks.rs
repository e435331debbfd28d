//! Checks that every acknowledged tag change has an event, that every event has a possible cause, and that every
//! webhook receives all events in order per repository.

use std::collections::BTreeSet;

use ::tests::history::{Outcome, Request};
use ::tests::receiver::compare;
use serde_json::Value;

use crate::observations::{CANARY_REPOSITORY, Completion, Observations, PolicyAction, RETENTION_REPOSITORY};

/// Wildcard for a tag or digest that a request does not specify.
const ANY: &str = "";
const MOVED: &str = "tag-moved";
const DELETED: &str = "tag-deleted";

/// Kind, repository, tag and digest.
type Change<'a> = [&'a str; 4];

fn change(event: &Value) -> Change<'_> {
    ["kind", "repository", "tag", "digest"].map(|field| event[field].as_str().unwrap_or("?"))
}

/// The exact change and its wildcard forms.
fn patterns([kind, repository, tag, digest]: Change<'_>) -> [Change<'_>; 3] {
    [[kind, repository, tag, digest], [kind, repository, ANY, digest], [kind, repository, tag, ANY]]
}

/// The changes that clients may have caused. The flag is true if the change must have an event.
fn causes(observations: &Observations) -> Vec<(Change<'_>, bool)> {
    let mut causes = Vec::new();
    for push in &observations.pushes {
        for (kind, attempt) in [(MOVED, Some(&push.put)), (DELETED, push.deletion.as_ref())] {
            let attempt = attempt.filter(|attempt| attempt.completion != Completion::Failed);
            causes.extend(attempt.map(|attempt| {
                ([kind, &*push.repository, &*push.tag, &*push.digest], attempt.completion == Completion::Done)
            }));
        }
    }
    for step in observations.policy_steps.iter().filter(|step| step.attempt.completion != Completion::Failed) {
        if let PolicyAction::Moved(tag) = &step.step {
            // Retention may delete any of these tags.
            causes.extend([
                ([MOVED, RETENTION_REPOSITORY, tag, ANY], step.attempt.completion == Completion::Done),
                ([DELETED, RETENTION_REPOSITORY, tag, ANY], false),
            ]);
        }
    }
    for event in observations.rounds.iter().flat_map(|round| &round.events) {
        let is_done = match &event.outcome {
            Outcome::Answered(response) if response.status < 300 => true,
            Outcome::Answered(_) | Outcome::Refused => continue,
            Outcome::Unknown => false,
        };
        match &event.request {
            // Even a no-op put implies an earlier put with the same event.
            Request::PutManifest(put) => {
                causes.extend(put.tags.iter().map(|tag| ([MOVED, &*put.repository, &**tag, &*put.digest], is_done)));
            }
            Request::DeleteTag { repository, tag } => causes.push(([DELETED, repository, tag, ANY], is_done)),
            // The manifest may have had no tags.
            Request::DeleteManifest { repository, digest } => causes.push(([DELETED, repository, ANY, digest], false)),
            _ => {}
        }
    }
    causes
}

/// Returns the number of duplicate deliveries, or a description of the first counterexample.
pub(super) fn check(observations: &Observations) -> Result<usize, String> {
    // The scenario has no webhooks.
    if observations.hooks.is_empty() {
        return Ok(0);
    }
    let (causes, changes) =
        (causes(observations), BTreeSet::from_iter(observations.events.iter().map(change).flat_map(patterns)));
    if let Some((change, _)) = causes.iter().find(|(change, is_done)| *is_done && !changes.contains(change)) {
        return Err(format!("{} was acknowledged but has no event.", change.join(" ").trim_end()));
    }
    let causes = BTreeSet::from_iter(causes.into_iter().map(|(change, _)| change));
    // The harness does not record its own canary writes.
    let mut client_events = observations.events.iter().filter(|event| event["repository"] != CANARY_REPOSITORY);
    if let Some(event) = client_events.find(|event| !patterns(change(event)).iter().any(|one| causes.contains(one))) {
        return Err(format!("No request can have caused {event}."));
    }
    observations
        .hooks
        .iter()
        .map(|(name, delivered)| {
            compare(delivered, &observations.events).map_err(|reason| format!("Webhook {name}: {reason}."))
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use ::tests::history::{Condition, Event, Put, RecordedResponse, ResponseDetail};
    use serde_json::json;

    use super::*;
    use crate::observations::Round;

    /// Checks one request with this status against a feed that was delivered completely.
    fn holds(request: &Request, status: Option<u16>, feed: &[(&str, &str)]) -> bool {
        let response = |status| {
            Outcome::Answered(RecordedResponse {
                status,
                revision: None,
                is_stale: false,
                detail: ResponseDetail::Nothing,
            })
        };
        let (request, outcome) = (request.clone(), status.map_or(Outcome::Unknown, response));
        let events = vec![Event { client: 0, region_index: 0, start: 0, end: 1, node: 1, request, outcome }];
        let rounds = vec![Round { prefix: String::new(), seed: 0, events }];
        let event = |(kind, digest): &(&str, &str)| {
            json!({
                "id": "c/7/1", "kind": kind, "repository": "app", "tag": "t", "digest": digest
            })
        };
        let events: Vec<_> = feed.iter().map(event).collect();
        check(&Observations {
            rounds,
            hooks: vec![("ci".to_owned(), events.clone())],
            events,
            ..Observations::default()
        })
        .is_ok()
    }

    #[test]
    fn events_must_match_requests() {
        let (repository, tags) = ("app".into(), vec!["t".into()]);
        let put = Request::PutManifest(Put { repository, digest: "a".into(), tags, condition: Condition::Always });
        assert!(holds(&put, Some(201), &[(MOVED, "a")]) && !holds(&put, Some(201), &[]));
        assert!(holds(&put, None, &[(MOVED, "a")]) && holds(&put, None, &[]));
        assert!(!holds(&put, Some(412), &[(MOVED, "a")]), "a rejected put has no event");
        assert!(
            !holds(&put, None, &[(MOVED, "b")]) && !holds(&put, None, &[(DELETED, "a")]),
            "these events have no cause"
        );
        let delete = Request::DeleteTag { repository: "app".into(), tag: "t".into() };
        assert!(holds(&delete, Some(202), &[(DELETED, "a")]) && !holds(&delete, Some(202), &[]));
        let delete = Request::DeleteManifest { repository: "app".into(), digest: "a".into() };
        assert!(holds(&delete, Some(202), &[(DELETED, "a")]) && !holds(&delete, Some(202), &[(DELETED, "b")]));
    }
}
