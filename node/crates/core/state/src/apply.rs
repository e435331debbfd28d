//! Validates and executes commands as a pure function of the state and the command.
//!
//! Every node must reach the same state, so `apply` reads no clock and uses no randomness. Commands carry those inputs,
//! along with the fields parsed from a manifest. A refused command only records its outcome. All changes go into the
//! caller's batch.

mod access;
mod accounts;
mod activity;
mod actor;
mod admission;
pub(crate) mod attached_tags;
mod audit;
mod auth;
mod backfill;
mod blob_entries;
mod blobs;
mod cluster;
mod consensus;
mod decommission;
mod dedup;
pub(crate) mod deleted_blobs;
pub(crate) mod deployments;
mod descriptions;
mod digest_index;
mod dns;
mod durability;
mod events;
pub(crate) mod expiry;
pub(crate) mod gates;
mod gc;
pub(crate) mod graph;
mod identity;
pub(crate) mod immutability;
mod legacy;
mod manifests;
mod members;
mod names;
pub(crate) mod namespace_removal;
mod namespaces;
mod owners;
mod placement;
mod policies;
mod pulls;
mod quota;
mod rate_limits;
mod refusals;
mod regions;
pub(crate) mod remote;
mod replicas;
pub(crate) mod retention;
mod robots;
mod roles;
pub(crate) mod scan;
mod sites;
mod stores;
pub(crate) mod surplus;
pub(crate) mod tag_rank;
mod tags;
mod takeover;
mod team;
mod team_groups;
pub(crate) mod team_policy;
mod team_robots;
pub(crate) mod team_trash;
pub(crate) mod trash;
mod validate_put;
mod webhooks;

use domain::{MemberId, RegionId, RepositoryName, Revision};

use self::admission::JoinAttempt;
use self::remote::ingest::{check_imported_put, check_writer};
use crate::command::{Command, Evidence, Ingest, LegacyInput, Proposal, PutManifest};
use crate::level::{AUDIT_LEVEL, LEGACY_RULES, MIGRATED_INCARNATION, Rules, rules};
use crate::outcome::{
    GateError, GroupingRefusal, InvalidCommand, LimitKind, Outcome, Refusal, RemoteRefusal, ScanRefusal, TeamRefusal,
};
use crate::rows::{EventData, Meta};
use crate::table::cluster::Marker;
use crate::table::read::ReadState;
use crate::table::space::{self, Space};
use crate::table::version::resource_version;
use crate::table::{Batch, Error};

/// The result of applying a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandResponse {
    /// Log index at which the command was executed. For a retried request, this is the index of the first attempt.
    pub revision: Revision,
    pub outcome: Outcome,
}

/// Applies one log entry. An error means that the state could not be read or written, and the caller must drop the
/// batch.
pub fn apply(state: &mut Batch, index: u64, proposal: &Proposal) -> Result<CommandResponse, Error> {
    apply_entry(state, index, proposal, None)
}

/// Like [`apply`], for the result of [`crate::wire::decode_entry`]. With `legacy`, uses the rules of the first release
/// (cc11a46).
pub fn apply_entry(
    state: &mut Batch,
    index: u64,
    proposal: &Proposal,
    legacy: Option<&LegacyInput>,
) -> Result<CommandResponse, Error> {
    let revision = Revision(index);
    let Some(meta) = state.meta()? else { return apply_uninitialized(state, revision, proposal, legacy) };
    let rules = rules(meta.format_level).ok_or(Error::UnsupportedLevel { active: meta.format_level })?;
    let rules = if legacy.is_some() { &LEGACY_RULES } else { rules };
    dedup::prune(state, meta.dedup_horizon, rules.requests_pruned_max)?;
    // Security control: request-deduplication
    if let Some(response) = dedup::lookup(state, proposal)? {
        return Ok(response);
    }
    if proposal.as_of < meta.dedup_horizon {
        // No need to record this refusal: the horizon never moves back, so every retry is refused too.
        return Ok(CommandResponse { revision, outcome: Outcome::Refused(Refusal::TooOld) });
    }
    let changes_before = state.changes();
    let mut context = ApplyContext::new(state, revision, meta, rules, proposal, legacy);
    let outcome = match context.execute(&proposal.command) {
        Ok(outcome) => outcome,
        Err(ApplyError::Refused(refusal)) => {
            debug_assert_eq!(changes_before, context.state.changes(), "a refused command changed rows: {refusal}");
            Outcome::Refused(refusal)
        }
        Err(ApplyError::Storage(error)) => return Err(error),
    };
    if !matches!(outcome, Outcome::Refused(_)) {
        context.write_audit(&outcome)?;
        context.write_events()?;
    }
    let response = CommandResponse { revision, outcome };
    dedup::record(state, proposal, &response, legacy.is_some())?;
    // The next legacy tick carries a hash of the legacy encoding, which must not be compared with a current hash.
    if matches!(proposal.command, Command::Tick { .. }) && legacy.is_none() {
        state.record_hash(revision);
    }
    Ok(response)
}

fn apply_uninitialized(
    state: &mut Batch,
    revision: Revision,
    proposal: &Proposal,
    legacy: Option<&LegacyInput>,
) -> Result<CommandResponse, Error> {
    let Command::Genesis { cluster, mac_key, node, durability, format_level, login } = &proposal.command else {
        return Ok(CommandResponse { revision, outcome: Outcome::Refused(Refusal::Uninitialized) });
    };
    let rules = rules(*format_level).ok_or(Error::UnsupportedLevel { active: *format_level })?;
    let needed = proposal.command.level();
    if needed > *format_level {
        let outcome = Outcome::Refused(Refusal::LevelNotActive { needed, active: *format_level });
        return Ok(CommandResponse { revision, outcome });
    }
    let mut meta = Meta::new(*cluster, *mac_key, *format_level, rules.grace_ms);
    if legacy.is_some() {
        meta.incarnation = MIGRATED_INCARNATION;
    }
    cluster::genesis(state, revision, &meta, node, *durability)?;
    pulls::start_counting(state, *format_level, proposal.wall_ms)?;
    // Releases before `AUDIT_LEVEL` ignore the `login` field.
    if *login && *format_level >= AUDIT_LEVEL {
        state.put(space::root(Space::LoginRequired), &Marker)?;
    }
    ApplyContext::new(state, revision, meta, rules, proposal, legacy).write_audit(&Outcome::Done)?;
    let response = CommandResponse { revision, outcome: Outcome::Done };
    dedup::record(state, proposal, &response, legacy.is_some())?;
    Ok(response)
}

/// Validates a manifest push without applying it. Returns the refusal, or `None` if the push would succeed.
pub(crate) fn dry_run_put(
    state: &impl ReadState,
    put: &PutManifest,
    origin_member: MemberId,
    ingest: Option<&Ingest>,
    unable: &[MemberId],
) -> Result<Option<Refusal>, Error> {
    let Some(meta) = state.meta()? else { return Ok(Some(Refusal::Uninitialized)) };
    let rules = rules(meta.format_level).ok_or(Error::UnsupportedLevel { active: meta.format_level })?;
    into_refusal(check_writer(state, &put.repository, ingest).and_then(|job| {
        job.iter().try_for_each(|job| check_imported_put(state, job, put))?;
        validate_put::validate_put(state, put, origin_member, rules, ingest, &|member| unable.contains(&member))
    }))
}

pub(crate) fn push_refusal(state: &impl ReadState, repository: &RepositoryName) -> Result<Option<Refusal>, Error> {
    into_refusal(check_writer(state, repository, None))
}

pub(crate) fn region_removal_refusal(state: &impl ReadState, region: RegionId) -> Result<Option<Refusal>, Error> {
    into_refusal(decommission::check_region_removal(state, region))
}

fn into_refusal<T>(result: Result<T, ApplyError>) -> Result<Option<Refusal>, Error> {
    match result {
        Ok(_) => Ok(None),
        Err(ApplyError::Refused(refusal)) => Ok(Some(refusal)),
        Err(ApplyError::Storage(error)) => Err(error),
    }
}

pub(crate) fn deployment_refusal(state: &impl ReadState, name: &RepositoryName) -> Result<Option<Refusal>, Error> {
    into_refusal(deployments::Deployments::of(state, name)?.check_repository())
}

pub(crate) use decommission::decommission_blocker;
pub(crate) use durability::allows_stand_ins;
pub(crate) use takeover::is_takeover_pending;

/// The reason a command did not complete.
#[derive(derive_more::From)]
enum ApplyError {
    #[from(Refusal, InvalidCommand, GateError, GroupingRefusal, RemoteRefusal, ScanRefusal, TeamRefusal)]
    Refused(Refusal),
    /// Reading or writing the state failed.
    #[from]
    Storage(Error),
}

type ApplyResult = Result<Outcome, ApplyError>;

/// Refuses the command with `refusal` unless `condition` holds.
fn require(condition: bool, refusal: impl Into<ApplyError>) -> Result<(), ApplyError> {
    if condition { Ok(()) } else { Err(refusal.into()) }
}

/// Refuses the command if `given` exceeds `allowed`.
fn check_limit(kind: LimitKind, given: usize, allowed: usize) -> Result<(), ApplyError> {
    require(given <= allowed, InvalidCommand::TooMany { kind, given: given as u64, allowed: allowed as u64 })
}

/// Refuses the command unless `prefix` is empty or a repository name.
fn check_prefix(prefix: &str) -> Result<(), ApplyError> {
    require(prefix.is_empty() || names::is_repository(prefix), InvalidCommand::Prefix)
}

fn check_lifetime(ttl_ms: u64, at_most_ms: u64) -> Result<(), ApplyError> {
    require((1..=at_most_ms).contains(&ttl_ms), InvalidCommand::Lifetime { at_most_ms })
}

/// The context for applying one log entry. Submodules add the command handlers as methods.
struct ApplyContext<'a> {
    state: &'a mut Batch,
    index: Revision,
    meta: Meta,
    rules: &'static Rules,
    proposal: &'a Proposal,
    /// Set if the first release (cc11a46) wrote the entry.
    legacy: Option<&'a LegacyInput>,
    /// Events that this entry has produced so far.
    events: Vec<EventData>,
    /// For the audit record, which is written when the account no longer exists.
    has_removed_team_robot: bool,
    /// Likewise for a webhook.
    has_changed_team_webhook: bool,
    /// For the audit record of a push: why the gates let a failing image through.
    gate_details: Vec<(&'static str, String)>,
}

impl<'a> ApplyContext<'a> {
    fn new(
        state: &'a mut Batch,
        index: Revision,
        meta: Meta,
        rules: &'static Rules,
        proposal: &'a Proposal,
        legacy: Option<&'a LegacyInput>,
    ) -> Self {
        ApplyContext {
            state,
            index,
            meta,
            rules,
            proposal,
            legacy,
            events: Vec::new(),
            has_removed_team_robot: false,
            has_changed_team_webhook: false,
            gate_details: Vec::new(),
        }
    }

    /// Returns the current cluster time.
    fn now_ms(&self) -> u64 {
        self.meta.cluster_time_ms
    }

    /// The name of the region that received the request. Empty if its node had no region yet.
    fn origin_region_name(&self) -> Result<String, Error> {
        Ok(self.state.member(self.proposal.member)?.map(|row| row.region_name().to_string()).unwrap_or_default())
    }

    fn execute(&mut self, command: &Command) -> ApplyResult {
        let (needed, active) = (self.proposal.level(), self.meta.format_level);
        if needed > active && self.legacy.is_none() {
            return Err(Refusal::LevelNotActive { needed, active }.into());
        }
        self.authorize(command)?;
        // Security control: removed-namespace-closed
        self.check_settings_not_removed(command)?;
        if let Some(condition) = &self.proposal.source.condition
            && resource_version(self.state, &condition.resource)? != condition.version
        {
            return Err(Refusal::Precondition { current: None }.into());
        }
        check_limit(LimitKind::GateFacts, self.proposal.source.evidence.len(), Evidence::ITEMS_MAX)?;
        let outcome = self.dispatch_with_owner(command)?;
        self.store_evidence(command)?;
        Ok(outcome)
    }

    fn dispatch(&mut self, command: &Command) -> ApplyResult {
        match command {
            Command::Genesis { .. } => Err(Refusal::AlreadyInitialized.into()),
            Command::Tick { elapsed_ms, hash_index, hash } => self.tick(*elapsed_ms, *hash_index, *hash),
            Command::AdmitNode { node, replace, format_level_max, join_attempt, witness, token } => {
                let attempt = JoinAttempt { join_attempt: *join_attempt, witness: *witness, token: *token };
                self.admit_node(node, *replace, *format_level_max, attempt)
            }
            Command::OpenStore { store, node, member, format_level_max, bucket } => {
                self.open_store(*store, *node, *member, *format_level_max, *bucket)
            }
            Command::RecordBlob { repository, digest, size, root, claim, replica, is_repair } => {
                self.record_blob(repository, digest, (*size, *root), *claim, *replica, *is_repair)
            }
            Command::ReplicasStored { claim, replicas } => self.record_stored_replicas(*claim, replicas),
            Command::ReplicasRecovered { claim, replicas } => self.record_recovered_replicas(*claim, replicas),
            Command::ReplicasLost { claim, replicas } => self.record_lost_replicas(*claim, replicas),
            Command::ReleaseReplicas { claim, replicas } => self.release_replicas(*claim, replicas),
            Command::ReplicasDeleted { claim, replicas } => self.record_deleted_replicas(*claim, replicas),
            Command::MountBlob { from, to, digest } => self.mount_blob(from.as_ref(), to, digest),
            Command::DeleteBlobEntry { repository, digest } => self.delete_blob_entry(repository, digest),
            Command::PutManifest(put) => self.put_manifest(put),
            Command::DeleteManifest { repository, digest } => self.delete_manifest(repository, digest),
            Command::DeleteTag { repository, tag, precondition } => {
                self.delete_tag(repository, tag, precondition.as_ref())
            }
            Command::CollectGarbage { blob_entries, blobs } => self.collect_garbage(blob_entries, blobs),
            Command::AdvanceBackfill { member, from } => self.advance_backfill(*member, from.as_ref()),
            Command::SetMemberState { member, state } => self.set_member_state(*member, *state),
            Command::SetCordoned { member, cordoned } => self.set_cordoned(*member, *cordoned),
            Command::SetPaused { member, paused } => self.set_paused(*member, *paused),
            Command::SetRegionFlag { region, flag, is_set } => self.set_region_flag(*region, *flag, *is_set),
            Command::MergeRegion { source, target } => self.merge_region(*source, *target),
            Command::RemoveMember { member, force } => self.remove_member(*member, *force),
            Command::AdvanceDecommission { member, from, blobs, unreachable } => {
                self.advance_decommission(*member, from.as_ref(), *blobs, unreachable)
            }
            Command::ForgetStore { store } => self.forget_store(*store),
            Command::SetPolicy(change) => self.set_policy(change),
            Command::SetNodeAddress { node, peer_address } => self.set_node_address(*node, peer_address),
            Command::RaiseFormat { level } => self.raise_format(*level),
            Command::CancelDecommission { member } => self.cancel_decommission(*member),
            Command::AdvancePlacementMove { from } => {
                let placement_move = self.state.placement_move()?;
                let outcome = self.advance_placement_move(from.as_ref())?;
                placement_move.map_or(Ok(()), |placement_move| self.drop_removed_placement(&placement_move.prefix))?;
                Ok(outcome)
            }
            Command::CountUsage { prefix } => self.count_usage(prefix),
            Command::Expire(expire) => self.expire(expire),
            Command::CountPulls(report) => self.count_pulls(report),
            Command::RecordPulls { manifests } => self.record_pulls(manifests),
            Command::Auth(change) => self.change_auth(change),
            Command::Trash(change) => self.change_trash(change),
            Command::Team(change) => self.change_team(change),
            Command::Gate(change) => self.change_gate(change),
            Command::ReportDeployments(report) => self.report_deployments(report),
            Command::Scan(change) => self.change_scan(change),
            Command::Remote(change) => self.change_remote(change),
            Command::Consensus(change) => self.change_consensus(*change),
            Command::Dns(change) => self.change_dns(change),
            Command::SetCertificate(row) => self.set_certificate(row),
            Command::Events(change) => self.change_events(change),
            Command::Recover { node, incarnation } => self.recover(*node, *incarnation),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
