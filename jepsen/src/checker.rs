//! Checks the invariants against a recorded run. The checker is pure: the same recording always gives the same
//! verdicts.
//!
//! One counterexample breaks an invariant. An invariant only holds if the run could have exposed a violation, so a run
//! without faults or with too few requests is inconclusive.

mod authorization;
mod cutover;
pub(crate) mod display;
mod images;
mod leases;
mod members;
mod policies;
mod register;
mod samples;
mod siblings;
mod tags;
mod webhooks;
mod write_order;

use serde::{Deserialize, Serialize};

use crate::coverage::{
    CUTOVER_WRITES_MIN, CUTOVERS_MIN, RELEVANT_REQUESTS_MIN, REQUESTS_MIN, SAMPLES_MIN, UPLOADS_MIN, faults_for,
};
use crate::invariant::Invariant;
use crate::journal::{Finding, Injection, Journal, RecoveryKind};
use crate::observations::{Completion, GRACE, InvalidResponseKind, Observations, Push, UnreferencedBlob};

pub(crate) use self::leases::count_leased_reads;
pub(crate) use self::samples::{count_authorization, count_history, count_policies, count_states, count_upload};

use self::display::format_count;

/// The result of checking one invariant in one run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) invariant: Invariant,
    /// True if the run is inconclusive unless it tests this invariant.
    #[serde(default)]
    pub(crate) is_required: bool,
    /// The invariant's number in `docs/internals/testing.md`.
    pub(crate) number: String,
    /// The invariant as a sentence.
    #[serde(rename = "promise")]
    pub(crate) statement: String,
    #[serde(rename = "kept")]
    pub(crate) status: VerdictStatus,
    /// The evidence, such as `1,204 pushes at 3 members`.
    pub(crate) basis: String,
}

#[cfg(test)]
impl Verdict {
    pub(crate) fn example(invariant: Invariant, status: VerdictStatus) -> Verdict {
        let (number, statement, basis) = (invariant.number().to_string(), String::new(), String::new());
        Verdict { invariant, is_required: false, number, statement, status, basis }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub(crate) enum VerdictStatus {
    Holds,
    /// Describes the first counterexample.
    Broken(String),
    /// The run is inconclusive. Describes the missing evidence.
    Unknown(String),
}

/// Up to this many collected blobs, plus 10% of all collected blobs, may remain on disk without counting as a
/// violation.
const ORPHANS_MAX: usize = 3;
/// A write must succeed within this time after all faults are healed.
const RECOVERY_NS_MAX: u64 = 10_000_000_000;

/// Collects the reasons why a verdict would be inconclusive.
struct VerdictBuilder<'a> {
    journal: &'a Journal,
    missing: Vec<String>,
}

impl VerdictBuilder<'_> {
    /// Requires at least `minimum` samples.
    fn needs(mut self, actual: usize, minimum: usize, description: &str) -> Self {
        if actual < minimum {
            self.missing.push(format!("only {} {description}, need {}", format_count(actual), format_count(minimum)));
        }
        self
    }

    /// Needs an injected fault of a kind that tests `invariant`.
    fn needs_fault(mut self, invariant: Invariant, description: &str) -> Self {
        if count_faults(self.journal, invariant) == 0 {
            self.missing.push(format!("{description} in this run"));
        }
        self
    }

    /// Makes the verdict inconclusive if there is a `reason`.
    fn inconclusive_if(mut self, reason: Option<String>) -> Self {
        self.missing.extend(reason);
        self
    }

    fn build(self, invariant: Invariant, statement: &str, basis: String, broken: Option<String>) -> Verdict {
        let status = match broken {
            Some(broken) => VerdictStatus::Broken(broken),
            None if self.missing.is_empty() => VerdictStatus::Holds,
            None => VerdictStatus::Unknown(self.missing.join("; ")),
        };
        let is_required = self.journal.required_invariants.contains(&invariant);
        Verdict {
            invariant,
            is_required,
            number: invariant.number().to_string(),
            statement: statement.to_owned(),
            status,
            basis,
        }
    }
}

/// The number of injected faults of the kinds that test `invariant`.
fn count_faults(journal: &Journal, invariant: Invariant) -> usize {
    let kinds = faults_for(invariant);
    journal.faults.iter().filter(|fault| fault.outcome == Injection::Done && kinds.contains(&fault.kind)).count()
}

/// Returns one verdict per invariant.
pub(crate) fn check_all(journal: &Journal, observations: &Observations) -> Vec<Verdict> {
    let builder = || {
        let has_fault = journal.faults.iter().any(|fault| fault.outcome == Injection::Done);
        let missing = if has_fault { Vec::new() } else { vec!["no fault was injected".to_owned()] };
        VerdictBuilder { journal, missing }
    };
    let mut verdicts = check_metadata(observations, &builder);
    verdicts.extend(check_images(observations, &builder));
    verdicts.extend(check_members(observations, &builder));
    verdicts.push(check_garbage_collection(observations, builder()));
    verdicts.push(check_policies(observations, builder()));
    verdicts.push(check_authorization(observations, builder()));
    verdicts.push(check_webhooks(observations, builder()));
    verdicts.push(check_cutovers(observations, builder()));
    verdicts.push(check_dns_failover(builder()));
    verdicts.push(siblings::check_zone_loss(observations, builder()));
    verdicts.push(siblings::check_siblings_count_once(builder()));
    verdicts.push(check_liveness(journal, observations, builder()));
    verdicts.push(check_responses(observations, builder()));
    for finding in journal.findings.iter().filter(|finding| finding.invariant != Invariant::Liveness) {
        let matching = verdicts.iter_mut().find(|verdict| verdict.invariant == finding.invariant);
        if let Some(verdict) = matching.filter(|verdict| !matches!(verdict.status, VerdictStatus::Broken(_))) {
            verdict.status = VerdictStatus::Broken(describe_finding(finding));
        }
    }
    let leases = check_read_leases(observations, &verdicts, builder());
    let broken = verdicts.iter().filter(|verdict| matches!(verdict.status, VerdictStatus::Broken(_))).count();
    for (invariant, statement, description) in [
        (
            Invariant::MembershipChanges,
            "All invariants hold while members join, leave and are replaced",
            "no membership change",
        ),
        (Invariant::ClockIndependence, "No invariant depends on wall clocks", "no clock skew"),
    ] {
        let basis = format!("{} relevant faults", format_count(count_faults(journal, invariant)));
        let reason = (broken > 0 && count_faults(journal, invariant) > 0)
            .then(|| format!("{broken} other invariants are broken in a run with these faults. See their verdicts."));
        verdicts.push(builder().needs_fault(invariant, description).build(invariant, statement, basis, reason));
    }
    verdicts.push(leases);
    verdicts.sort_by_key(|verdict| verdict.invariant);
    verdicts
}

fn check_metadata<'a>(observations: &Observations, builder: &dyn Fn() -> VerdictBuilder<'a>) -> Vec<Verdict> {
    let (tags, orders) = (tags::check(observations), write_order::check_rounds(observations, builder().journal));
    let undecided = |undecided: usize, subject: &str, doubt: Option<&String>| {
        let reason = doubt.map(|doubt| format!(" ({doubt})")).unwrap_or_default();
        (undecided > 0).then(|| format!("{} {subject} exceeded the search limit{reason}", format_count(undecided)))
    };
    vec![
        builder()
            .needs(tags.operations, RELEVANT_REQUESTS_MIN, "tag operations")
            .inconclusive_if(undecided(tags.undecided, "tags", None))
            .build(
                Invariant::LinearizableTags,
                "Every tag is a linearizable register across all regions",
                format!("{} operations on {} tags", format_count(tags.operations), format_count(tags.tags)),
                tags.broken,
            ),
        builder()
            .needs(orders.reads, RELEVANT_REQUESTS_MIN, "reads")
            .inconclusive_if(undecided(orders.undecided, "histories", orders.undecided_finding.as_ref()))
            .build(
                Invariant::WriteOrder,
                "One order of all writes explains every response, with monotonic reads and read-your-writes",
                format!(
                    "{} writes, {} of them with unknown outcome, and {} reads in {} histories",
                    format_count(orders.writes),
                    format_count(orders.happened),
                    format_count(orders.reads),
                    format_count(orders.rounds)
                ),
                orders.broken,
            ),
        builder()
            .needs(orders.pages, SAMPLES_MIN, "pages")
            .inconclusive_if(undecided(orders.undecided, "histories", None))
            .build(
                Invariant::ListPages,
                "Every page of a list shows the state at its revision",
                format!("{} pages", format_count(orders.pages)),
                orders.broken_page,
            ),
    ]
}

fn check_images<'a>(observations: &Observations, builder: &dyn Fn() -> VerdictBuilder<'a>) -> Vec<Verdict> {
    let images = images::check(observations);
    let acknowledged = images.intact + images.lost;
    let unread = images.describe_unread();
    let members = observations.members.len();
    let absent = observations.not_on_disk.first().filter(|_| observations.replicated_at.is_some()).map(
        |(member_index, digest)| {
            let (member, digest) =
                (observations.members.get(*member_index).map_or("?", String::as_str), display::short(digest));
            format!(
                "All members reported an empty backlog, but blob {digest} of an acknowledged image was missing or \
             incomplete on disk in {member}."
            )
        },
    );
    let unconverged = observations
        .replicated_at
        .is_none()
        .then(|| "replication had not finished when the final reads started".to_owned());
    vec![
        builder().needs(acknowledged, SAMPLES_MIN, "acknowledged images").inconclusive_if(unread.clone()).build(
            Invariant::Durability,
            "Acknowledged images are available in every region, and deleted or rejected images are not",
            format!(
                "{} acknowledged images, {} lost, {} blobs verified in every region; {} deleted, {} resurrected; \
                 unknown outcome: {} present, {} absent",
                format_count(acknowledged),
                format_count(images.lost),
                format_count(images.blobs),
                format_count(images.deleted),
                format_count(images.resurrected),
                format_count(images.recovered),
                format_count(images.vanished)
            ),
            images.first_lost.clone().or(images.first_resurrected),
        ),
        builder()
            .needs(observations.final_reads.len(), SAMPLES_MIN, "final reads")
            .inconclusive_if(unread.clone())
            .inconclusive_if(unconverged)
            .build(
                Invariant::Convergence,
                "All regions converge after the faults are healed",
                format!(
                    "{} images at {members} members, {} inconsistent; {} blob replicas on disk, {} missing",
                    format_count(observations.final_reads.len() / members.max(1)),
                    format_count(images.inconsistent),
                    format_count(observations.on_disk),
                    format_count(observations.not_on_disk.len())
                ),
                images.first_inconsistent.or(absent),
            ),
        builder()
            .needs(acknowledged, SAMPLES_MIN, "acknowledged images")
            .needs_fault(Invariant::RegionLoss, "no region lost its disks")
            .inconclusive_if(unread)
            .build(
                Invariant::RegionLoss,
                "Data that is durable in k regions survives the loss of k - 1",
                format!("{} acknowledged images, {} lost", format_count(acknowledged), format_count(images.lost)),
                images.first_lost,
            ),
    ]
}

fn check_members<'a>(observations: &Observations, builder: &dyn Fn() -> VerdictBuilder<'a>) -> Vec<Verdict> {
    let (first_pulls, uploads, states) = (
        members::check_first_pulls(observations),
        members::check_uploads(observations),
        members::check_states(observations),
    );
    let bodies = first_pulls.complete
        + observations.final_reads.len()
        + observations.rounds.iter().map(|round| round.events.len() / 10).sum::<usize>();
    vec![
        builder().needs(first_pulls.complete, SAMPLES_MIN, "images").build(
            Invariant::CompleteImages,
            "A region that serves a manifest has or can fetch all its blobs",
            format!(
                "{} images were complete when first visible, {} had temporarily unavailable blobs",
                format_count(first_pulls.complete),
                format_count(first_pulls.unavailable)
            ),
            first_pulls.broken,
        ),
        builder().needs(bodies, SAMPLES_MIN, "bodies").build(
            Invariant::ContentIntegrity,
            "A complete response matches its digest, and corruption aborts the response",
            "every body that a client read completely".to_owned(),
            members::find_corruption(observations),
        ),
        builder().needs(uploads.cross_node, UPLOADS_MIN, "cross-node uploads").build(
            Invariant::ResumableUploads,
            "An upload can resume at any node without losing acknowledged bytes",
            format!(
                "{} chunks, {} cross-node uploads, {} completed, {} sessions lost",
                format_count(uploads.chunks),
                format_count(uploads.cross_node),
                format_count(uploads.closed),
                format_count(uploads.gone)
            ),
            uploads.broken,
        ),
        builder().needs(states.compared, SAMPLES_MIN, "state comparisons").build(
            Invariant::StateAgreement,
            "Equal revisions mean equal states",
            format!("{} pairs of states", format_count(states.compared)),
            states.broken,
        ),
    ]
}

/// The other `verdicts` decide whether reads were linearizable. This one adds that followers served them under leases.
fn check_read_leases(observations: &Observations, verdicts: &[Verdict], builder: VerdictBuilder) -> Verdict {
    let round_trip = builder.journal.shortest_round_trip;
    let reads = observations.rounds.iter().map(|round| count_leased_reads(&round.events, round_trip)).sum();
    let faults = count_faults(builder.journal, Invariant::ReadLeases);
    let broken = verdicts.iter().find(|verdict| {
        matches!(verdict.invariant, Invariant::LinearizableTags | Invariant::WriteOrder | Invariant::ListPages)
            && matches!(verdict.status, VerdictStatus::Broken(_))
            && faults > 0
    });
    builder
        .needs(reads, RELEVANT_REQUESTS_MIN, "reads under follower leases")
        .needs_fault(Invariant::ReadLeases, "no fault targeted a lease holder")
        .build(
            Invariant::ReadLeases,
            "Followers serve linearizable reads without contacting another region",
            format!(
                "{} reads under follower leases, {} faults against holders",
                format_count(reads),
                format_count(faults)
            ),
            broken.map(|verdict| format!("Invariant {} is broken. See its verdict.", verdict.number)),
        )
}

fn check_webhooks(observations: &Observations, builder: VerdictBuilder) -> Verdict {
    let (checked, events) = (webhooks::check(observations), observations.events.len());
    let duplicates =
        checked.as_ref().map(|duplicates| format!(", {} duplicates", format_count(*duplicates))).unwrap_or_default();
    builder.needs(observations.hooks.len(), 1, "webhooks").needs(events, SAMPLES_MIN, "events").build(
        Invariant::WebhookDelivery,
        "Every webhook receives every change at least once, in order per repository, and no spurious events",
        format!("{} events to each of {} webhooks{duplicates}", format_count(events), observations.hooks.len()),
        checked.err(),
    )
}

fn check_cutovers(observations: &Observations, builder: VerdictBuilder) -> Verdict {
    let cutovers = &observations.cutovers;
    let tags = cutovers.iter().flat_map(|cutover| cutover.tags.values());
    let pulls = tags.clone().map(|tag| tag.pulls.len()).sum();
    let writes = tags.flat_map(|tag| &tag.cluster_writes).filter(|write| write.attempt.completion == Completion::Done);
    let (pushes, deletions): (Vec<_>, Vec<_>) = writes.partition(|write| write.digest.is_some());
    builder
        .needs(cutovers.len(), CUTOVERS_MIN, "cut-overs")
        .needs(pushes.len(), CUTOVER_WRITES_MIN, "pushes")
        .needs(deletions.len(), CUTOVER_WRITES_MIN, "deletions")
        .build(
            Invariant::Cutover,
            "A cut-over fails no pull, loses no acknowledged push and brings back no deleted tag",
            format!(
                "{} cut-overs with {} pulls, {} pushes and {} deletions",
                format_count(cutovers.len()),
                format_count(pulls),
                format_count(pushes.len()),
                format_count(deletions.len())
            ),
            cutovers.iter().find_map(|cutover| cutover::find_violation(cutover, &observations.members)),
        )
}

/// The nemesis checks DNS failover itself, and reports violations as journal findings.
fn check_dns_failover(builder: VerdictBuilder) -> Verdict {
    let times = builder.journal.recoveries.iter().filter(|recovery| recovery.kind == RecoveryKind::DnsFailover).count();
    builder.needs(times, 1, "DNS failovers").build(
        Invariant::DnsFailover,
        "DNS answers exclude a member while it does not accept pushes, and name its siblings before other regions",
        format!("{} faults, each observed on all other name servers", format_count(times)),
        None,
    )
}

/// Checks that garbage collection deleted nothing too early, and that it freed the disk space.
fn check_garbage_collection(observations: &Observations, builder: VerdictBuilder) -> Verdict {
    let grace = u64::try_from(GRACE.as_nanos()).unwrap_or(u64::MAX);
    // Cluster time follows the leader's clock, which may run fast.
    let grace = grace / (100 + builder.journal.clock_drift_percent) * 100;
    // A slower push may legitimately find its first blob collected.
    let is_fast_rejected_push = |push: &&Push| !push.forgotten.is_empty() && push.put.end - push.begin < grace / 4;
    let had_no_disk_loss = |push: &&Push| !builder.journal.may_be_lost(push.begin, push.put.end);
    let forgotten = observations.pushes.iter().filter(is_fast_rejected_push).find(had_no_disk_loss).map(|push| {
        format!(
            "Client {} had all blobs of {}:{} confirmed starting at {}, but its manifest was rejected at {}: {} was \
             unknown.",
            push.client,
            push.repository,
            push.tag,
            display::format_seconds(push.begin),
            display::format_seconds(push.put.end),
            display::short(&push.forgotten[0])
        )
    });
    let is_early = |blob: &&UnreferencedBlob| {
        blob.gone.is_some_and(|gone| gone < blob.at + grace && !builder.journal.may_be_lost(blob.at, gone))
    };
    let early = observations.unreferenced.iter().find(is_early).map(|blob| {
        let (digest, at) = (display::short(&blob.digest), display::format_seconds(blob.at));
        format!(
            "{digest} was acknowledged at {at} and garbage-collected within its grace period of {} s.",
            GRACE.as_secs()
        )
    });
    let gone = observations.unreferenced.iter().filter(|blob| blob.gone.is_some()).count();
    // A member that was fetching a blob during its collection keeps an orphaned file for up to an hour.
    let has_many = observations.left_on_disk.len() > ORPHANS_MAX + gone / 10;
    let left = observations.left_on_disk.first().filter(|_| has_many).map(|(member_index, digest)| {
        let (member, digest) =
            (observations.members.get(*member_index).map_or("?", String::as_str), display::short(digest));
        let more = observations.left_on_disk.len() - 1;
        format!(
            "{digest} was garbage-collected but remained on disk in {member} long after all faults were healed, as \
             did {} more.",
            format_count(more)
        )
    });
    let few = (!observations.left_on_disk.is_empty() && !has_many).then(|| {
        let left = format_count(observations.left_on_disk.len());
        format!("{left} collected blobs are still on disk, and the run does not wait for the hourly sweep")
    });
    let nothing =
        (gone == 0).then(|| format!("no blob was garbage-collected, which takes more than {} s", GRACE.as_secs()));
    builder.needs(observations.pushes.len(), SAMPLES_MIN, "images").inconclusive_if(nothing).inconclusive_if(few).build(
        Invariant::GarbageCollection,
        "Garbage collection keeps the blobs that clients rely on, and removes collected blobs from disk",
        format!(
            "{} images with shared layers, {} of {} unreferenced blobs collected",
            format_count(observations.pushes.len()),
            format_count(gone),
            format_count(observations.unreferenced.len())
        ),
        forgotten.or(early).or(left),
    )
}

/// Checks retention and quotas.
fn check_policies(observations: &Observations, builder: VerdictBuilder) -> Verdict {
    let report = policies::check(observations);
    let unseen =
        observations.policy_counts.is_none().then(|| "the final tag and manifest counts were not read".to_owned());
    builder
        .needs(report.retention_checks, SAMPLES_MIN, "retention checks")
        .needs(report.refused, 1, "quota refusals")
        .inconclusive_if(unseen)
        .build(
            Invariant::Policies,
            "Retention deletes only what no rule protects, and quotas are enforced exactly",
            format!(
                "{} tag updates and {} reads of retained tags; {} manifests within quota, {} refused",
                format_count(report.moved),
                format_count(report.retention_checks),
                format_count(report.added),
                format_count(report.refused)
            ),
            report.broken,
        )
}

fn check_authorization(observations: &Observations, builder: VerdictBuilder) -> Verdict {
    let report = authorization::check(observations);
    builder
        .needs(report.allowed, RELEVANT_REQUESTS_MIN, "authorized requests")
        .needs(report.refused, SAMPLES_MIN, "refusals")
        .build(
            Invariant::Authorization,
            "Every push and pull was permitted at the revision that served it",
            format!(
                "{} permission changes, {} secret rotations, {} requests allowed, {} denied",
                format_count(report.changes),
                format_count(report.rotations),
                format_count(report.allowed),
                format_count(report.refused)
            ),
            report.broken,
        )
}

fn describe_finding(finding: &Finding) -> String {
    let member = if finding.member.is_empty() { "the cluster" } else { &finding.member };
    format!("At {}, in {member}: {}", display::format_seconds(finding.at), finding.description)
}

/// Checks that writes resume soon after healing, and that no node crashed.
fn check_liveness(journal: &Journal, observations: &Observations, builder: VerdictBuilder) -> Verdict {
    let report = journal.findings.iter().find(|finding| finding.invariant == Invariant::Liveness).map(describe_finding);
    let slow = journal.recoveries.iter().find(|recovery| {
        recovery.kind == RecoveryKind::WriteAfterHeal
            && (!recovery.succeeded || recovery.span.end - recovery.span.begin > RECOVERY_NS_MAX)
    });
    let slow = slow.map(|recovery| {
        let waited = display::format_seconds(recovery.span.end - recovery.span.begin);
        let description = if recovery.succeeded { "took" } else { "timed out after" };
        format!(
            "Starting at {}, \"{}\" {description} {waited}.",
            display::format_seconds(recovery.span.begin),
            recovery.span.name
        )
    });
    let waits = journal.recoveries.len();
    builder.needs(waits, 1, "measured recoveries").needs(observations.requests, REQUESTS_MIN, "requests").build(
        Invariant::Liveness,
        "Writes resume within 10 s once a quorum is connected, and no node crashes",
        format!("{} recoveries", format_count(waits)),
        report.or(slow),
    )
}

/// Checks that every response has a documented status and form.
fn check_responses(observations: &Observations, builder: VerdictBuilder) -> Verdict {
    let wrong: Vec<&String> = observations.invalid_responses_of(InvalidResponseKind::Undocumented).collect();
    // Only the clients that record histories validate the form of responses.
    builder
        .needs(observations.requests, REQUESTS_MIN, "requests")
        .needs(observations.rounds.len(), 1, "histories")
        .build(
            Invariant::DocumentedResponses,
            "Every response matches the documentation",
            format!(
                "{} requests, {} undocumented responses",
                format_count(observations.requests),
                format_count(wrong.len())
            ),
            wrong.first().map(|first| (*first).clone()),
        )
}

#[cfg(test)]
mod unit_tests;
