//! Turns faulty content into counts, and into messages that name the images and the repair.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, NodeId, RegionId, RepositoryName};
use health::units::{bytes, count, name_some};
use itertools::Itertools as _;
use proto::admin::{AvailabilityStatus, RegionStatus};
use state::rows::{ImportJob, ImportPhase, Member, MemberState, Region};
use state::view::{Error, View};

use super::conditions::Conditions;
use super::content::{Dependents, Fault, PARENTS_MAX};
use super::pushes::{blocked_prefixes, widen_placement};
use crate::ProblemCode;

/// Images or prefixes that messages name, and that the status lists.
const NAMED_MAX: usize = 10;
const LISTED_MAX: usize = 1000;
const LOST_SAMPLE_MAX: usize = 5;
/// Images that are counted for each kind of fault.
const IMAGES_MAX: usize = 50_000;

pub struct Report {
    pub status: AvailabilityStatus,
    /// The lost blobs of each region's placements.
    losses: BTreeMap<RegionId, Loss>,
}

#[derive(Clone, Default)]
struct Loss {
    blobs: u64,
    bytes: u64,
    sample: Vec<String>,
}

impl Default for Report {
    fn default() -> Self {
        Report { status: AvailabilityStatus { is_checking: true, ..Default::default() }, losses: BTreeMap::new() }
    }
}

impl Report {
    pub(crate) fn fill_region(&self, region: &mut RegionStatus) {
        let loss = self.losses.get(&RegionId(region.id)).cloned().unwrap_or_default();
        for member in &mut region.members {
            member.lost_blobs = loss.blobs;
            member.lost_bytes = loss.bytes;
            member.lost.clone_from(&loss.sample);
        }
    }
}

/// Everything with one kind of fault.
#[derive(Default)]
struct Group {
    digests: BTreeSet<Digest>,
    tagged: BTreeSet<String>,
    untagged: BTreeSet<String>,
    /// A deleted part that the trash still has.
    restorable: Option<String>,
    /// The first repository with an affected tag.
    repository: Option<RepositoryName>,
}

#[derive(Default)]
pub(super) struct Findings {
    groups: BTreeMap<Fault, Group>,
    pub(super) is_truncated: bool,
}

impl Findings {
    /// Adds the faulty `parts` of a repository, and the manifests that they break.
    pub(super) fn add(
        &mut self,
        view: &View,
        repository: &RepositoryName,
        fault: Fault,
        (parts, broken): (Vec<Digest>, BTreeSet<Digest>),
    ) -> Result<(), Error> {
        let group = self.groups.entry(fault).or_default();
        self.is_truncated |= broken.len() >= PARENTS_MAX;
        let found = Dependents::of(view, repository, broken, IMAGES_MAX.saturating_sub(group.tagged.len()))?;
        self.is_truncated |= found.is_truncated;
        group.tagged.extend(found.tags.iter().map(|tag| format!("{repository}:{tag}")));
        if !found.tags.is_empty() {
            group.repository.get_or_insert_with(|| repository.clone());
        }
        let untagged = found.untagged.iter().take(IMAGES_MAX.saturating_sub(group.untagged.len()));
        group.untagged.extend(untagged.map(|digest| format!("{repository}@{digest}")));
        for digest in parts {
            let needs_example = fault == Fault::Absent && !found.tags.is_empty() && group.restorable.is_none();
            if needs_example && view.is_in_trash(repository, &digest)? {
                group.restorable = Some(format!("{repository}@{digest}"));
            }
            group.digests.insert(digest);
        }
        Ok(())
    }

    pub(super) fn into_report(self, view: &View, conditions: &Conditions) -> Result<Report, Error> {
        let mut report = Report::default();
        let at_least = if self.is_truncated { "at least " } else { "" };
        for (fault, group) in &self.groups {
            let explanation = match fault {
                Fault::Lost => {
                    add_lost(&mut report, view, conditions, group, at_least)?;
                    continue;
                }
                _ if group.tagged.is_empty() => continue,
                Fault::Absent => explain_absent(view, group)?,
                Fault::CutOff => {
                    report.status.unreadable_blobs += group.digests.len() as u64;
                    explain_cut_off(view, conditions, group)?
                }
                Fault::Damaged | Fault::Unreachable => {
                    report.status.unreadable_blobs += group.digests.len() as u64;
                    explain_holders(view, conditions, *fault, group)?
                }
            };
            let message = format!("{at_least}{}: {explanation}", cannot_be_pulled(&Vec::from_iter(&group.tagged)));
            report.status.problems.push(ProblemCode::ImagesUnavailable.with(message));
        }
        let status = &mut report.status;
        let images: BTreeSet<&String> = self.groups.values().flat_map(|group| &group.tagged).collect();
        status.unavailable_images = images.len() as u64;
        status.images = images.into_iter().take(LISTED_MAX).cloned().collect();
        status.is_truncated = self.is_truncated;
        add_blocked(status, blocked_prefixes(view, conditions)?);
        Ok(report)
    }
}

fn cannot_be_pulled(images: &[&String]) -> String {
    format!("{} cannot be pulled ({})", count(images.len() as u64, "image"), name_some(images, NAMED_MAX))
}

/// An import's repositories may be read-only, so its source has to supply the content.
fn resupply(view: &View, group: &Group) -> Result<String, Error> {
    let supplies = |job: &ImportJob| {
        job.phase != ImportPhase::Finished && group.repository.iter().any(|name| job.names.to_source(name).is_some())
    };
    Ok(match view.imports()?.into_iter().find(supplies) {
        Some(job) => format!("run `cluster-cli import sync {} --wait` or push each image again", job.name),
        None => "push each image again".to_owned(),
    })
}

/// Mirrors and sites follow a deletion, and may have the last copy.
fn resupply_or_delete(view: &View, group: &Group) -> Result<String, Error> {
    let example = group.tagged.first().or(group.untagged.first()).map_or("IMAGE", String::as_str);
    Ok(format!(
        "{}. An export, a mirror's target or an edge site may have a copy. Delete only an image that you no longer \
         need, as in `cluster-cli image delete {example} --yes`",
        resupply(view, group)?
    ))
}

/// A member's files count only after it has rejoined. Until then, they may well include the blobs.
fn advise_on_loss(view: &View, conditions: &Conditions, regions: &[Region], group: &Group) -> Result<String, Error> {
    if conditions.has_failing_restore() {
        return Ok("First repair the restore, because the backup may have the blobs".to_owned());
    }
    if tls::drill::is_active() {
        let command = "cluster-cli import start restore --restore --from DIRECTORY --endpoint unix:SOCKET";
        return Ok(format!("The backup lacks these blobs. To import an export into this drill, run `{command}`"));
    }
    let nodes = view.nodes()?;
    let has_node = |member: &&Member| nodes.iter().any(|node| node.member == member.id && !node.removed);
    let (joined, vacant): (Vec<_>, Vec<_>) = regions.iter().flat_map(Region::current_members).partition(has_node);
    let vacant = vacant.iter().map(|member| &member.name).join(", ");
    let joining =
        joined.iter().filter(|member| member.state != MemberState::Ready).map(|member| &member.name).join(", ");
    let first = match (vacant.is_empty(), joining.is_empty()) {
        (false, _) => format!("rejoin {vacant} with the old disk or bucket, which may have the blobs"),
        (true, false) => format!("wait for {joining} to become ready"),
        (true, true) => return Ok(format!("To repair this, {}", resupply_or_delete(view, group)?)),
    };
    Ok(format!("First {first}. If they stay lost, {}", resupply(view, group)?))
}

fn add_lost(
    report: &mut Report,
    view: &View,
    conditions: &Conditions,
    group: &Group,
    at_least: &str,
) -> Result<(), Error> {
    let mut regions = view.regions()?;
    regions.retain(|region| !region.is_witness() && region.state() != MemberState::Leaving);
    let mut total_bytes = 0;
    for digest in &group.digests {
        let size = view.blob(digest)?.map_or(0, |blob| blob.size);
        total_bytes += size;
        let mut targets = Vec::new();
        for region in &regions {
            targets.extend(view.is_target_region(region.id, digest)?.then_some(region.id));
        }
        // A blob whose regions have all left counts for every region.
        for region in regions.iter().filter(|region| targets.is_empty() || targets.contains(&region.id)) {
            let loss = report.losses.entry(region.id).or_default();
            loss.blobs += 1;
            loss.bytes += size;
            loss.sample.extend((loss.sample.len() < LOST_SAMPLE_MAX).then(|| digest.to_string()));
        }
    }

    let lost = group.digests.len() as u64;
    let message = format!(
        "{at_least}{} ({}) {} lost (no active region has a replica), so {}. {}",
        count(lost, "blob"),
        bytes(total_bytes),
        if lost == 1 { "is" } else { "are" },
        cannot_be_pulled(&group.tagged.iter().chain(&group.untagged).collect_vec()),
        advise_on_loss(view, conditions, &regions, group)?
    );
    report.status.lost_blobs = lost;
    report.status.problems.push(ProblemCode::BlobsLost.with(message));
    Ok(())
}

fn explain_absent(view: &View, group: &Group) -> Result<String, Error> {
    let cause = "a platform or layer is not in the repository";
    Ok(match &group.restorable {
        Some(part) => format!("{cause}. Push each image again, or run `cluster-cli trash restore {part}`"),
        None => format!("{cause}. To repair this, {}", resupply_or_delete(view, group)?),
    })
}

/// Describes the first zone. Once that is repaired, the message describes the next.
fn explain_cut_off(view: &View, conditions: &Conditions, group: &Group) -> Result<String, Error> {
    let zones = view.zones()?;
    let zone = zones.of(group.repository.as_ref().map_or("", RepositoryName::as_str));
    let nodes = view.nodes()?;
    let mut regions = view.regions()?;
    regions.retain(|region| !region.is_witness() && region.state() != MemberState::Leaving);
    let (inside, outside): (Vec<_>, Vec<_>) = regions.iter().partition(|region| zone.permits(region.id));
    let fault = |region: &Region| conditions.region_fault(&nodes, region);
    let faults = inside.iter().filter_map(|region| Some(format!("{} {}", region.name, fault(region)?))).join(", ");
    let cause = match faults.as_str() {
        "" => "which has no region left. Add a region".to_owned(),
        faults => format!("but {faults}. Return the regions to service"),
    };
    let working = outside.into_iter().find(|region| fault(region).is_none());
    let alternative = working.map(|working| widen_placement(&zone.prefix, inside.into_iter(), working, true, ""));
    let subject = describe_prefix(&zone.prefix);
    Ok(format!("only the placement of {subject} may serve the layers, {cause}{}", alternative.unwrap_or_default()))
}

fn describe_prefix(prefix: &str) -> String {
    if prefix.is_empty() { "the root prefix".to_owned() } else { format!("`{prefix}`") }
}

fn explain_holders(view: &View, conditions: &Conditions, fault: Fault, group: &Group) -> Result<String, Error> {
    let mut nodes = BTreeSet::<NodeId>::new();
    for digest in &group.digests {
        nodes.extend(view.holders(digest)?.iter().map(|holder| holder.node));
    }
    let mut causes = Vec::new();
    let mut confirmations = Vec::new();
    let mut kind = "region";
    for node in view.nodes()?.into_iter().filter(|node| nodes.contains(&node.id)) {
        let Some(member) = view.member(node.member)? else { continue };
        if view.region(member.region)?.is_some_and(|region| !region.is_plain()) {
            kind = "member";
        }
        let condition = conditions.of(node.id);
        causes.push(format!("{} {}", member.name, condition.read_fault.unwrap_or("has missing or corrupt replicas")));
        if condition.is_repair_paused {
            confirmations.push(format!("`cluster-cli sync --confirm-loss --node {}`", node.peer_address));
        }
    }
    let has_failed_holder = nodes.iter().any(|node| conditions.of(*node).read_fault.is_some());
    let resupply = resupply(view, group)?;
    let repair = match confirmations.join(" and ").as_str() {
        _ if fault == Fault::Unreachable => format!("Return the {kind}s to service; `cluster-cli doctor` tests them"),
        "" if has_failed_holder => format!("Return the {kind}s to service, then {resupply}"),
        "" => format!("Run `cluster-cli verify --repair`, then {resupply}"),
        commands => format!("Check the blob disk. If the data is lost, run {commands}, then {resupply}"),
    };
    Ok(format!("{}, and no other {kind} has the blobs. {repair}", causes.join(", ")))
}

fn add_blocked(status: &mut AvailabilityStatus, blocked: BTreeMap<String, String>) {
    for (prefix, reason) in blocked.iter().take(NAMED_MAX) {
        let subject = describe_prefix(prefix);
        status.problems.push(ProblemCode::PushesBlocked.with(format!("{subject} cannot take pushes: {reason}")));
    }
    if blocked.len() > NAMED_MAX {
        let others = name_some(&blocked.keys().skip(NAMED_MAX).collect_vec(), NAMED_MAX);
        let message = format!("more prefixes cannot take pushes ({others}); `cluster-cli status --json` lists them");
        status.problems.push(ProblemCode::PushesBlocked.with(message));
    }
    status.blocked_prefixes = blocked.len() as u64;
    status.prefixes = blocked.into_keys().take(LISTED_MAX).collect();
}
