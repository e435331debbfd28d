//! Decides whether a tag at the target may change. During a cut-over, clients still push to the target, and their tags
//! must survive until the import has copied them.

use domain::{Digest, RepositoryName, Tag};
use state::command::Ingest;
use state::rows::ImportPhase;
use state::{View, view};

use crate::settings::split_url;

const HISTORY_MAX: usize = 1_000;

/// True if the local state of a tag, which may be its deletion, replaces `theirs` at the registry `url`.
pub(crate) fn may_replace(
    view: &View,
    url: &str,
    repository: &RepositoryName,
    tag: &Tag,
    theirs: Option<Digest>,
) -> Result<bool, view::Error> {
    let history = view.tag_history(repository, tag, HISTORY_MAX)?;
    let is_former_value = history.iter().any(|entry| entry.digest == theirs);
    let Some(ours) = view.tag(repository, tag)? else { return Ok(is_former_value) };
    let job = Ingest::job_of(&ours.actor).map(|name| view.import(name)).transpose()?.flatten();
    Ok(match job.filter(|job| job.phase != ImportPhase::Finished && job.remote.url.starts_with("http")) {
        None => true,
        // The target may be the source, also under another host name.
        Some(job) if split_url(&job.remote.url).0 != split_url(url).0 => theirs.is_none() || is_former_value,
        Some(_) => false,
    })
}
