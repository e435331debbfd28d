//! Decides what may change at the target. An image that only the target has may be the last copy: others push there,
//! as during a cut-over, or this cluster has sent it and then returned to a backup or a snapshot.

use domain::{Digest, RepositoryName, Tag};
use state::View;
use state::command::Ingest;
use state::rows::{ImportJob, ImportPhase, TagOwnership};

use crate::context::Error;
use crate::settings::{Names, split_url};

const HISTORY_MAX: usize = 1_000;

/// A local repository and its counterpart at the registry `url`.
pub(crate) struct Destination<'d> {
    pub(crate) url: &'d str,
    pub(crate) local: &'d RepositoryName,
    pub(crate) remote: &'d RepositoryName,
}

/// What the target has under a tag or digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RemoteValue {
    Absent,
    Known(Digest),
    /// The target refuses to say, for example because a pull policy blocks the image.
    Withheld,
}

impl RemoteValue {
    pub(crate) fn digest(self) -> Option<Digest> {
        match self {
            RemoteValue::Known(digest) => Some(digest),
            RemoteValue::Absent | RemoteValue::Withheld => None,
        }
    }
}

fn is_cache(actor: &str) -> bool {
    Ingest::is_actor(actor) && Ingest::job_of(actor).is_none()
}

fn conflict(import: &str, theirs: RemoteValue) -> Error {
    Error::Image(if theirs == RemoteValue::Withheld {
        format!(
            "the target refuses to show its tag, which may point to an image that import `{import}` has not copied; \
             turn off the target's pull policy, or run `cluster-cli import finish {import}`"
        )
    } else {
        format!(
            "the target's tag points to an image that import `{import}` has not copied; run `cluster-cli import \
             sync {import}`, or delete the tag at the target"
        )
    })
}

impl Destination<'_> {
    /// True if a cache has stored the manifest. Its eviction is no reason to delete it anywhere else.
    pub(crate) fn is_cached(&self, view: &View, digest: &Digest) -> Result<bool, Error> {
        Ok(view.manifest(self.local, digest)?.is_none_or(|row| is_cache(&row.actor)))
    }

    /// True if the image is not stored here, and the tag has never pointed to it.
    pub(crate) fn is_unknown(&self, view: &View, tag: &Tag, digest: &Digest) -> Result<bool, Error> {
        let history = view.full_tag_history(self.local, tag, HISTORY_MAX)?;
        Ok(history.iter().all(|entry| entry.digest != Some(*digest)) && view.manifest(self.local, digest)?.is_none())
    }

    /// True if caches and imports let the local value of a tag replace `theirs`. Fails on a conflict with an import.
    pub(crate) fn may_replace(&self, view: &View, tag: &Tag, theirs: RemoteValue) -> Result<bool, Error> {
        let Some(ours) = view.tag(self.local, tag)? else { return Ok(false) };
        // A removed cache is no longer refreshed, and the target may be its upstream.
        if theirs != RemoteValue::Absent && is_cache(&ours.actor) && view.upstream_of(self.local)?.is_none() {
            return Ok(false);
        }
        let is_unknown = match theirs {
            RemoteValue::Known(digest) => self.is_unknown(view, tag, &digest)?,
            RemoteValue::Absent => false,
            RemoteValue::Withheld => true,
        };
        for job in view.imports()?.iter().filter(|job| job.phase != ImportPhase::Finished) {
            let (name, is_source) = (job.name.as_str(), self.is_source_of(job));
            let is_imported = Ingest::job_of(&ours.actor) == Some(name)
                && view.tag_ownership(job, self.local, tag)? == TagOwnership::Job;
            if is_imported && is_source {
                return Ok(false);
            }
            // The job may also read the target under another host name, or through its storage.
            if is_unknown && (is_imported || is_source) {
                return Err(conflict(name, theirs));
            }
        }
        Ok(true)
    }

    /// True if an unfinished import has copied the manifest from the target. If it is missing there, it was deleted.
    pub(crate) fn is_origin_of(&self, view: &View, digest: &Digest) -> Result<bool, Error> {
        let actor = view.manifest(self.local, digest)?.map(|row| row.actor).unwrap_or_default();
        let job = Ingest::job_of(&actor).map(|name| view.import(name)).transpose()?.flatten();
        Ok(job.is_some_and(|job| job.phase != ImportPhase::Finished && self.is_source_of(&job)))
    }

    fn is_source_of(&self, job: &ImportJob) -> bool {
        let listed = Names::new("", &job.remote.url, false).to_local(self.remote.as_str());
        split_url(&job.remote.url).0 == split_url(self.url).0
            && listed.is_some_and(|name| job.names.sources(self.local).contains(&name))
    }
}
