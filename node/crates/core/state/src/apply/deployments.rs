//! Keeps the lists of deployed images, and decides what they protect: the listed tags and manifests, their platform
//! images, and the signatures of all those (format level 20 and later). From format level 21, that includes the trash.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use domain::manifest::{config_digest, is_empty_layer};
use domain::reference::is_referrers_tag;
use domain::site::is_site_name;
use domain::{Digest, Reference, RepositoryName, Tag};

use super::attached_tags::{attached_image, companion_subject};
use super::graph::Graph;
use super::immutability::{ANCESTORS_MAX, is_signature, is_signature_tag};
use super::validate_put::CurrentTags;
use super::{ApplyContext, ApplyError, ApplyResult, check_limit, require};
use crate::command::{DeploymentReport, ImageName, PutManifest};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::outcome::{InvalidCommand, LimitKind, Outcome, Refusal};
use crate::rows::{Actions, Deployment, DeploymentEntry, Manifest, Reporter};
use crate::table::Error;
use crate::table::deployments::{deployment_key, list_key};
use crate::table::identity::named;
use crate::table::read::ReadState;
use crate::table::space::{KeyBuilder, Space};
use crate::table::trash::{self, Index, TrashedManifest};

/// Reporters that a refusal names.
const NAMED_MAX: usize = 10;

/// The reporters that protect something, by their ids.
pub type Reporters = BTreeMap<String, Deployment>;

/// The deployed images of one repository.
pub(crate) struct Deployments<'a, S> {
    state: &'a S,
    repository: &'a RepositoryName,
    /// The cluster time. `None` if nothing is protected.
    now_ms: Option<u64>,
    /// Format level 21 is active.
    has_safe_defaults: bool,
    /// The row of a trashed index contains its body, and each of its parts asks for it.
    trashed: RefCell<BTreeMap<Digest, Option<Manifest>>>,
}

impl<'a, S: ReadState> Deployments<'a, S> {
    pub(crate) fn of(state: &'a S, repository: &'a RepositoryName) -> Result<Self, Error> {
        let first = state.entries_with_prefix(&Self::prefix(repository), None, 1)?;
        let meta = if first.is_empty() { None } else { state.meta()? };
        let has_safe_defaults = meta.as_ref().is_some_and(|meta| meta.format_level >= SAFE_DEFAULTS_LEVEL);
        let now_ms = meta.map(|meta| meta.cluster_time_ms);
        Ok(Deployments { state, repository, now_ms, has_safe_defaults, trashed: RefCell::default() })
    }

    fn trashed_manifest(&self, digest: &Digest) -> Result<Option<Manifest>, Error> {
        if let Some(known) = self.trashed.borrow().get(digest) {
            return Ok(known.clone());
        }
        let row = self.state.row::<TrashedManifest>(&trash::manifest_key(self.repository, digest))?.map(|it| it.row);
        self.trashed.borrow_mut().insert(*digest, row.clone());
        Ok(row)
    }

    fn graph(&self) -> Graph<'a, S> {
        Graph { state: self.state, repository: self.repository }
    }

    fn prefix(repository: &RepositoryName) -> Vec<u8> {
        KeyBuilder::new(Space::Deployments).repository(repository).build()
    }

    fn add_listing(&self, reference: Reference, found: &mut Reporters) -> Result<(), Error> {
        let Some(now_ms) = self.now_ms else { return Ok(()) };
        let prefix = deployment_key(self.repository, &reference, "");
        for (id, row) in self.state.list::<String, Deployment>(&prefix, None, usize::MAX)? {
            if row.is_active(now_ms) && found.get(&id).is_none_or(|other| other.until_ms.is_some()) {
                found.insert(id, row);
            }
        }
        Ok(())
    }

    /// Those that list the tag, or the image that it signs.
    pub(crate) fn of_tag(&self, tag: &Tag) -> Result<Reporters, Error> {
        let mut found = Reporters::new();
        if self.now_ms.is_some()
            && is_signature_tag(tag)
            && let Some(row) = self.state.tag(self.repository, tag)?
            && let Some(image) = attached_image(self.state, self.repository, tag, &row.digest)?
            && self.state.manifest(self.repository, &image)?.is_some()
        {
            found = self.of_manifest(&image)?;
        }
        self.add_listing(Reference::Tag(tag.clone()), &mut found)?;
        Ok(found)
    }

    /// Those that list the manifest, an index above it, or the image that it signs, by a digest or by a tag.
    pub(crate) fn of_manifest(&self, digest: &Digest) -> Result<Reporters, Error> {
        let mut found = Reporters::new();
        let mut seen = BTreeSet::new();
        let mut pending = Vec::from_iter(self.now_ms.map(|_| *digest));
        while let Some(digest) = pending.pop() {
            if seen.len() >= ANCESTORS_MAX {
                self.add_possible_reporters(&mut found)?;
                break;
            }
            if !seen.insert(digest) {
                continue;
            }
            let live = self.state.manifest(self.repository, &digest)?;
            let is_live = live.is_some();
            let row = match live {
                None if self.has_safe_defaults => self.trashed_manifest(&digest)?,
                live => live,
            };
            let Some(row) = row else { continue };
            self.add_listing(Reference::Digest(digest), &mut found)?;
            for tag in self.state.tags_of(self.repository, &digest)? {
                self.add_listing(Reference::Tag(tag), &mut found)?;
            }
            let subject = row.subject.filter(|_| is_signature(&row));
            pending.extend(if is_live { subject } else { self.if_trashed(subject)? });
            pending.extend(self.graph().live_parents(&digest, ANCESTORS_MAX)?);
            if self.has_safe_defaults {
                for tag in self.restorable_tags(&digest)? {
                    pending.extend(self.if_trashed(companion_subject(&tag).filter(|_| is_signature_tag(&tag)))?);
                    self.add_listing(Reference::Tag(tag), &mut found)?;
                }
                pending.extend(self.graph().trashed_relatives(Index::Parents, &digest, ANCESTORS_MAX)?);
            }
        }
        Ok(found)
    }

    /// A deleted signature stays only with a deleted image. That of a live image was revoked.
    fn if_trashed(&self, subject: Option<Digest>) -> Result<Option<Digest>, Error> {
        let Some(subject) = subject else { return Ok(None) };
        Ok(self.graph().is_trashed(&subject)?.then_some(subject))
    }

    /// For a manifest with too many ancestors to examine. Any reporter of the repository may list one of them.
    fn add_possible_reporters(&self, found: &mut Reporters) -> Result<(), Error> {
        let Some(now_ms) = self.now_ms.filter(|_| self.has_safe_defaults && found.is_empty()) else { return Ok(()) };
        let rows = self.state.list::<String, Deployment>(&Self::prefix(self.repository), None, ANCESTORS_MAX)?;
        let has_more = rows.len() == ANCESTORS_MAX;
        for (key, row) in rows.into_iter().filter(|(_, row)| has_more || row.is_active(now_ms)) {
            found.extend(key.split_once('\0').map(|(_, id)| (id.to_owned(), row)));
        }
        Ok(())
    }

    /// The manifest that a reference names. For a deleted tag, that is the one which a restore would bring back.
    pub(crate) fn target(&self, reference: &Reference) -> Result<Option<Digest>, Error> {
        match reference {
            Reference::Digest(digest) => Ok(Some(*digest)),
            Reference::Tag(tag) => match self.state.tag(self.repository, tag)? {
                None if self.has_safe_defaults => self.graph().trashed_target(tag),
                live => Ok(live.map(|row| row.digest)),
            },
        }
    }

    /// The manifest's trashed tags, except those that have named another manifest since.
    fn restorable_tags(&self, digest: &Digest) -> Result<Vec<Tag>, Error> {
        let mut tags = Vec::new();
        for tag in self.graph().trashed_tags(digest)? {
            if self.target(&Reference::Tag(tag.clone()))? == Some(*digest) {
                tags.push(tag);
            }
        }
        Ok(tags)
    }

    /// Refuses to delete a tag or a manifest that is protected.
    pub(super) fn check(&self, reference: &Reference) -> Result<(), ApplyError> {
        let (found, separator) = match reference {
            Reference::Tag(tag) => (self.of_tag(tag)?, ':'),
            Reference::Digest(digest) => (self.of_manifest(digest)?, '@'),
        };
        if found.is_empty() {
            return Ok(());
        }
        let image = format!("{}{separator}{reference}", self.repository);
        Err(Refusal::Deployed { image, reporters: found.into_keys().take(NAMED_MAX).collect() }.into())
    }

    pub(super) fn check_all<'b>(
        &self,
        tags: impl IntoIterator<Item = &'b Tag>,
        manifests: impl IntoIterator<Item = &'b Digest>,
    ) -> Result<(), ApplyError> {
        let tags = tags.into_iter().cloned().map(Reference::Tag);
        tags.chain(manifests.into_iter().copied().map(Reference::Digest)).try_for_each(|it| self.check(&it))
    }

    /// Refuses to delete the repository if it has any of the listed tags and digests.
    pub(super) fn check_repository(&self) -> Result<(), ApplyError> {
        self.visit_listed(&mut |reference| {
            if self.target(reference)?.is_some() { self.check(reference) } else { Ok(()) }
        })
    }

    /// Refuses to purge the repository's trash if it has any of the listed tags and digests.
    pub(super) fn check_trash(&self) -> Result<(), ApplyError> {
        self.visit_listed(&mut |reference| self.check_trashed(reference))
    }

    /// Refuses to purge a tag or a manifest that is protected, and only in the trash.
    pub(super) fn check_trashed(&self, reference: &Reference) -> Result<(), ApplyError> {
        if self.has_safe_defaults && self.is_trashed(reference)? { self.check(reference) } else { Ok(()) }
    }

    pub(crate) fn is_trashed(&self, reference: &Reference) -> Result<bool, Error> {
        Ok(match reference {
            Reference::Tag(tag) => self.state.tag(self.repository, tag)?.is_none() && self.target(reference)?.is_some(),
            Reference::Digest(digest) => self.graph().is_trashed(digest)?,
        })
    }

    /// Visits each tag and digest in any list once, including those whose grace period has ended.
    fn visit_listed<E: From<Error>>(&self, visit: &mut dyn FnMut(&Reference) -> Result<(), E>) -> Result<(), E> {
        let prefix = Self::prefix(self.repository);
        let mut last = None;
        while let Some(key) = self.now_ms.map(|_| self.state.keys::<String>(&prefix, last.take(), 1)).transpose()?
            && let Some(Ok(reference)) = key.first().and_then(|key| key.split('\0').next()).map(Reference::parse)
        {
            visit(&reference)?;
            last = Some(deployment_key(self.repository, &reference, "\u{10ffff}"));
        }
        Ok(())
    }

    /// The tags and digests that any reporter protects, whether or not the repository has them.
    pub(crate) fn references(&self) -> Result<Vec<Reference>, Error> {
        let mut references = Vec::new();
        self.visit_listed::<Error>(&mut |reference| {
            let mut found = Reporters::new();
            self.add_listing(reference.clone(), &mut found)?;
            references.extend((!found.is_empty()).then(|| reference.clone()));
            Ok(())
        })?;
        Ok(references)
    }
}

/// True if a manifest has no content besides its config.
fn is_empty_image(body: &[u8], mut children: impl Iterator<Item = Digest>) -> bool {
    let config = config_digest(body);
    children.all(|child| Some(child) == config || is_empty_layer(&child))
}

impl ApplyContext<'_> {
    /// What this command must not delete.
    pub(super) fn deployments<'b>(
        &'b self,
        repository: &'b RepositoryName,
    ) -> Result<Deployments<'b, impl ReadState>, Error> {
        let deployments = Deployments::of(&*self.state, repository)?;
        Ok(Deployments { now_ms: deployments.now_ms.filter(|_| !self.proposal.source.is_forced), ..deployments })
    }

    /// Refuses to replace a deployed tag with an empty image. That is how clients such as regctl delete a tag when the
    /// registry refuses their DELETE.
    pub(super) fn check_placeholder(&self, put: &PutManifest, tags: &CurrentTags) -> Result<(), ApplyError> {
        if self.meta.format_level < SAFE_DEFAULTS_LEVEL || self.ingest().is_some() {
            return Ok(());
        }
        let repository = &put.repository;
        for (tag, row) in tags {
            let Some(row) = row.as_ref().filter(|row| row.digest != put.digest) else { continue };
            let deployments = self.deployments(repository)?;
            if deployments.now_ms.is_none() || !is_empty_image(&put.body, put.children.iter().map(|child| child.digest))
            {
                return Ok(());
            }
            // Some artifacts have all their content in the config.
            let is_same_kind = self.graph(repository).node(&row.digest)?.is_some_and(|node| {
                node.row.artifact_type == put.artifact_type
                    && is_empty_image(&node.body.body, node.body.children.iter().map(|(child, _)| *child))
            });
            // A list of referrers becomes empty with the deletion of the last one.
            let is_empty_list = is_referrers_tag(tag) && put.children.is_empty();
            if !is_same_kind && !is_empty_list {
                deployments.check_all([tag], [])?;
            }
        }
        Ok(())
    }

    /// An account changes only its own lists. A namespace's admin may also remove those of its robots.
    pub(super) fn authorize_report(&self, client: &str, report: &DeploymentReport) -> Result<(), ApplyError> {
        let (account, _) = Reporter::split(&report.reporter);
        if account != client {
            let namespace = self.namespace_of(account)?.filter(|_| report.is_removal).ok_or(Refusal::Denied)?;
            self.require_admin(&self.acting_user(client)?, namespace)?;
        }
        let repositories = BTreeSet::from_iter(report.added.iter().map(|(repository, _)| repository));
        // Security control: report-permission
        repositories.into_iter().try_for_each(|name| self.check_permission(client, name, Actions::REPORT, &[]))
    }

    pub(super) fn report_deployments(&mut self, report: &DeploymentReport) -> ApplyResult {
        let DeploymentReport { reporter: id, added, released, removed, is_removal, kinds, problem } = report;
        let changes = added.len() + released.len() + removed.len();
        check_limit(LimitKind::Deployments, changes, DeploymentReport::CHANGES_MAX)?;
        let key = named(Space::Reporters, id);
        let mut reporter = match self.state.row::<Reporter>(&key)? {
            Some(row) => row,
            None => self.new_reporter(id)?,
        };
        let mut new_entries = added.len();
        for (repository, reference) in added.iter().filter(|_| self.meta.format_level >= SAFE_DEFAULTS_LEVEL) {
            new_entries -= usize::from(self.state.contains_key(&list_key(id, repository, reference))?);
        }
        if new_entries > 0 {
            check_limit(LimitKind::Deployments, reporter.entries as usize + new_entries, Reporter::ENTRIES_MAX)?;
        }
        let until_ms = self.now_ms() + Deployment::GRACE_MS;
        let current = DeploymentEntry { deployment: Deployment::default(), kinds: kinds.clone() };
        let release = |entry: DeploymentEntry| {
            let deployment = Deployment { until_ms: entry.deployment.until_ms.or(Some(until_ms)) };
            DeploymentEntry { deployment, ..entry }
        };
        self.change_list(id, &mut reporter, added, &|_| Some(current.clone()))?;
        self.change_list(id, &mut reporter, released, &|entry| entry.map(release))?;
        self.change_list(id, &mut reporter, removed, &|_| None)?;
        if let Some(problem) = problem {
            reporter.problem.clone_from(problem);
        }
        if !is_removal {
            reporter.at_ms = self.proposal.wall_ms;
        }
        self.state.set(key, (!is_removal || reporter.entries > 0).then_some(&reporter))?;
        Ok(Outcome::Done)
    }

    fn new_reporter(&self, id: &str) -> Result<Reporter, ApplyError> {
        let (account, name) = Reporter::split(id);
        require(is_site_name(name) && !id.contains('\0'), InvalidCommand::OperatorName)?;
        let nearby: Vec<String> = match account {
            "" => Vec::new(),
            _ => self.state.keys(&named(Space::Reporters, &format!("{account}/")), None, usize::MAX)?,
        };
        // The name of a team's robot has a slash too.
        let own = nearby.iter().filter(|name| !name.contains('/')).count();
        check_limit(LimitKind::Reporters, own + 1, Reporter::OF_ACCOUNT_MAX)?;
        check_limit(LimitKind::Reporters, self.state.count_rows(Space::Reporters)? + 1, Reporter::COUNT_MAX)?;
        Ok(Reporter::default())
    }

    fn change_list(
        &mut self,
        id: &str,
        reporter: &mut Reporter,
        names: &[ImageName],
        change: &dyn Fn(Option<DeploymentEntry>) -> Option<DeploymentEntry>,
    ) -> Result<(), Error> {
        for (repository, reference) in names {
            let key = list_key(id, repository, reference);
            let before: Option<DeploymentEntry> = self.state.row(&key)?;
            let was_listed = before.is_some();
            let after = change(before);
            reporter.entries = reporter.entries + u32::from(after.is_some()) - u32::from(was_listed);
            self.state.set(key, after.as_ref())?;
            self.state.set(deployment_key(repository, reference, id), after.as_ref().map(|entry| &entry.deployment))?;
        }
        Ok(())
    }
}
