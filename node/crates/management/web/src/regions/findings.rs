//! Problems and warnings, each with its cause and the next step.

use api::resources::status::{Problem, Status};
use health::verdict::is_join_progress;
use maud::{Html, html};

use super::labels;
use crate::{Tone, ui};

/// The problems of one region, or of the whole cluster.
pub(super) fn problems(status: &Status, region: Option<&str>) -> Html {
    let is_lost_quorum = |problem: &Problem| problem.code == "no_quorum";
    let has_lost_quorum = status.problems.first().is_some_and(|first| is_lost_quorum(first) && first.region.is_none());
    // Progress bars show a join, and every node repeats a lost quorum.
    let is_redundant = |problem: &Problem| {
        matches!(problem.code.as_str(), "region_joining" | "region_backfilling")
            || region.is_none() && has_lost_quorum && is_lost_quorum(problem) && problem.region.is_some()
    };
    list(status, region, Tone::BAD, status.problems.iter().filter(|problem| !is_redundant(problem)))
}

pub(super) fn warnings(status: &Status, region: Option<&str>) -> Html {
    list(status, region, Tone::WARNING, status.warnings.iter())
}

fn list<'a>(status: &Status, region: Option<&str>, tone: Tone, all: impl Iterator<Item = &'a Problem>) -> Html {
    let listed: Vec<_> = all.filter(|problem| region.is_none() || problem.region.as_deref() == region).collect();
    html! {
        @if !listed.is_empty() {
            div.findings data-key=(tone.class) {
                @for problem in listed {
                    @let tone = if is_join_progress(&problem.code) { Tone::BUSY } else { tone };
                    @let cause = ui::sentence(cause(status, problem));
                    (ui::notice(tone, &title(status, problem), &cause, &problem.next_step))
                }
            }
        }
    }
}

/// The title of the cluster's lost quorum already says that writes are unavailable.
fn cause<'a>(status: &Status, problem: &'a Problem) -> &'a str {
    if problem.code == "no_quorum" && problem.region.is_none() {
        return status.no_quorum_cause;
    }
    stand_in_parts(problem).map_or(&problem.message, |(_, cause)| cause)
}

/// What a stand-in holds, in the words of `cluster-cli usage`, and why.
fn stand_in_parts(problem: &Problem) -> Option<(&str, &str)> {
    problem.message.split_once("; ").filter(|_| problem.code == "stand_in")
}

fn title(status: &Status, problem: &Problem) -> String {
    let Some(region) = &problem.region else { return problem.title.to_owned() };
    let name = problem.member.as_ref().unwrap_or(region);
    if let Some((held, _)) = stand_in_parts(problem) {
        return format!("{name} {held}");
    }
    let since = status.region(region).and_then(|region| labels::member_since(region.member(name)?));
    match since.filter(|_| problem.code == "node_unreachable") {
        Some(since) => format!("{name} has been unreachable {since}"),
        None => format!("{name}: {}", problem.title),
    }
}
