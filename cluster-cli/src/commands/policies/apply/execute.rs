//! Sends the steps of a plan, wave by wave, and records what became of each change.

use std::collections::{BTreeMap, BTreeSet};

use super::plan::Status;
use super::resource::ResourceId;
use super::steps::{Phase, Step, waves};
use super::{PROBLEMS_LISTED_MAX, Report, rpc};
use crate::{Endpoints, Failure};

/// Starts no wave after a failure, because later steps rely on earlier ones.
pub(super) async fn run(endpoints: &Endpoints, show_secrets: bool, report: &mut Report) -> Result<(), Failure> {
    let steps = std::mem::take(&mut report.plan.steps);
    let policy_steps = steps.iter().filter(|step| step.phase == Phase::Policies).count();
    let confirmed = endpoints.with_consent();
    let mut outcomes = Outcomes::new(report, &steps, show_secrets);
    let mut interrupt = std::pin::pin!(tokio::signal::ctrl_c());
    for wave in waves(&steps) {
        // See `preview::confirm_again`.
        let endpoints = if wave[0].phase == Phase::Policies && policy_steps > 1 { &confirmed } else { endpoints };
        let mut open = BTreeSet::from_iter(0..wave.len());
        let mut record = |position: usize, result: Result<rpc::Applied, Failure>| {
            open.remove(&position);
            outcomes.record(wave[position], result);
        };
        let is_interrupted = tokio::select! {
            () = rpc::send_wave(endpoints, &wave, &mut record) => false,
            Ok(()) = &mut interrupt => true,
        };
        for position in open.into_iter().filter(|_| is_interrupted) {
            outcomes.record(wave[position], Err(Failure::failed("interrupted; the change may have taken effect", "")));
        }
        if let Some(failure) = summarize(std::mem::take(&mut outcomes.failures)) {
            return Err(failure);
        }
    }
    Ok(())
}

struct Outcomes<'a> {
    report: &'a mut Report,
    show_secrets: bool,
    /// Where each resource is among the plan's changes.
    positions: BTreeMap<ResourceId, usize>,
    /// How many steps each resource still needs.
    remaining: BTreeMap<ResourceId, usize>,
    done: usize,
    total: usize,
    failures: Vec<(ResourceId, Failure)>,
}

impl<'a> Outcomes<'a> {
    fn new(report: &'a mut Report, steps: &[Step], show_secrets: bool) -> Outcomes<'a> {
        let positions = report.plan.changes.iter().enumerate().map(|(index, it)| (it.id.clone(), index)).collect();
        let mut remaining = BTreeMap::new();
        for step in steps {
            *remaining.entry(step.id.clone()).or_insert(0) += 1;
        }
        Outcomes { report, show_secrets, positions, remaining, done: 0, total: steps.len(), failures: Vec::new() }
    }

    fn record(&mut self, step: &Step, result: Result<rpc::Applied, Failure>) {
        self.done += 1;
        spinner::count(self.done, self.total);
        let change = &mut self.report.plan.changes[self.positions[&step.id]];
        let applied = match result {
            Ok(applied) => applied,
            Err(failure) => {
                if change.status == Status::NotApplied {
                    change.status = Status::Failed;
                }
                return self.failures.push((step.id.clone(), failure));
            }
        };
        let remaining = self.remaining.entry(step.id.clone()).or_insert(1);
        *remaining -= 1;
        change.status = if *remaining == 0 { Status::Applied } else { Status::PartlyApplied };
        self.report.revision = self.report.revision.max(Some(applied.revision));
        let show_secrets = self.show_secrets;
        let shown = |secret: String| (step.id.name.clone(), show_secrets.then_some(secret));
        self.report.signing_secrets.extend(applied.signing_secret.map(shown));
        self.report.robot_secrets.extend(step.robot_secret.clone().map(shown));
    }
}

/// Reports the first failure, and those others that have another cause.
fn summarize(failures: Vec<(ResourceId, Failure)>) -> Option<Failure> {
    let mut failures = failures.into_iter();
    let (id, Failure { message, mut details, hint, exit }) = failures.next()?;
    // The node's hint may say that nothing was changed, which is true only of this request.
    details.extend((!hint.is_empty()).then(|| format!("for this change: {hint}")));
    let others = failures.filter(|(_, other)| other.message != message).take(PROBLEMS_LISTED_MAX);
    details.extend(others.map(|(id, other)| format!("{id} failed too: {}", other.message)));
    let hint = "run this command again; it applies only what is left";
    Some(Failure::new(exit, format!("stopped at {id}: {message}"), hint).with_details(details))
}
