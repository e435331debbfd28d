//! Keeps the lists of deployed images, and decides what they protect: the listed tags and manifests, their platform
//! images, and the signatures of all those (format level 20 and later).

use std::collections::{BTreeMap, BTreeSet};

use domain::site::is_site_name;
use domain::{Digest, Reference, RepositoryName, Tag};

use super::attached_tags::attached_image;
use super::immutability::{ANCESTORS_MAX, is_signature, is_signature_tag};
use super::{ApplyContext, ApplyError, ApplyResult, check_limit, require};
use crate::command::{DeploymentReport, ImageName};
use crate::outcome::{InvalidCommand, LimitKind, Outcome, Refusal};
use crate::rows::{Actions, Deployment, Reporter};
use crate::table::Error;
use crate::table::deployments::{deployment_key, list_key};
use crate::table::identity::named;
use crate::table::read::ReadState;
use crate::table::space::{self, KeyBuilder, Space};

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
}

impl<'a, S: ReadState> Deployments<'a, S> {
    pub(crate) fn of(state: &'a S, repository: &'a RepositoryName) -> Result<Self, Error> {
        let first = state.entries_with_prefix(&Self::prefix(repository), None, 1)?;
        let meta = if first.is_empty() { None } else { state.meta()? };
        Ok(Deployments { state, repository, now_ms: meta.map(|meta| meta.cluster_time_ms) })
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
        while let Some(digest) = pending.pop().filter(|_| seen.len() < ANCESTORS_MAX) {
            if !seen.insert(digest) {
                continue;
            }
            let Some(row) = self.state.manifest(self.repository, &digest)? else { continue };
            self.add_listing(Reference::Digest(digest), &mut found)?;
            for tag in self.state.tags_of(self.repository, &digest)? {
                self.add_listing(Reference::Tag(tag), &mut found)?;
            }
            pending.extend(row.subject.filter(|_| is_signature(&row)));
            let parents = space::parents_prefix(self.repository, &digest);
            pending.extend(self.state.keys::<Digest>(&parents, None, ANCESTORS_MAX)?);
        }
        Ok(found)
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
        let prefix = Self::prefix(self.repository);
        let mut last = None;
        while let Some(key) = self.now_ms.map(|_| self.state.keys::<String>(&prefix, last.take(), 1)).transpose()?
            && let Some(Ok(reference)) = key.first().and_then(|key| key.split('\0').next()).map(Reference::parse)
        {
            let is_missing =
                matches!(&reference, Reference::Tag(tag) if self.state.tag(self.repository, tag)?.is_none());
            if !is_missing {
                self.check(&reference)?;
            }
            last = Some(deployment_key(self.repository, &reference, "\u{10ffff}"));
        }
        Ok(())
    }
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
        let DeploymentReport { reporter: id, added, released, removed, is_removal } = report;
        let changes = added.len() + released.len() + removed.len();
        check_limit(LimitKind::Deployments, changes, DeploymentReport::CHANGES_MAX)?;
        let key = named(Space::Reporters, id);
        let mut reporter = match self.state.row::<Reporter>(&key)? {
            Some(row) => row,
            None => self.new_reporter(id)?,
        };
        if !added.is_empty() {
            check_limit(LimitKind::Deployments, reporter.entries as usize + added.len(), Reporter::ENTRIES_MAX)?;
        }
        let until_ms = self.now_ms() + Deployment::GRACE_MS;
        let release = |row: Deployment| Deployment { until_ms: row.until_ms.or(Some(until_ms)) };
        self.change_list(id, &mut reporter, added, &|_| Some(Deployment::default()))?;
        self.change_list(id, &mut reporter, released, &|row| row.map(release))?;
        self.change_list(id, &mut reporter, removed, &|_| None)?;
        if !is_removal {
            reporter.at_ms = self.proposal.wall_ms;
        }
        self.state.set(key, (!is_removal || reporter.entries > 0).then_some(&reporter))?;
        Ok(Outcome::Done)
    }

    fn new_reporter(&self, id: &str) -> Result<Reporter, ApplyError> {
        let (account, name) = Reporter::split(id);
        require(is_site_name(name) && !id.contains('\0'), InvalidCommand::OperatorName)?;
        let ids: Vec<String> = self.state.keys(&space::root(Space::Reporters), None, usize::MAX)?;
        let own = ids.iter().filter(|other| !account.is_empty() && Reporter::split(other).0 == account).count();
        check_limit(LimitKind::Reporters, own + 1, Reporter::OF_ACCOUNT_MAX)?;
        check_limit(LimitKind::Reporters, ids.len() + 1, Reporter::COUNT_MAX)?;
        Ok(Reporter::default())
    }

    fn change_list(
        &mut self,
        id: &str,
        reporter: &mut Reporter,
        names: &[ImageName],
        change: &dyn Fn(Option<Deployment>) -> Option<Deployment>,
    ) -> Result<(), Error> {
        for (repository, reference) in names {
            let key = list_key(id, repository, reference);
            let before = self.state.row(&key)?;
            let after = change(before);
            reporter.entries = reporter.entries + u32::from(after.is_some()) - u32::from(before.is_some());
            self.state.set(key, after.as_ref())?;
            self.state.set(deployment_key(repository, reference, id), after.as_ref())?;
        }
        Ok(())
    }
}
