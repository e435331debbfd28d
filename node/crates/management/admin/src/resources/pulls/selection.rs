//! Decides which pulls count for the name in a request.
//!
//! An image is its content, so its pulls count in every repository. A client that has the layers asks only for the
//! index, and one that pins a platform never does, so the manifests above and below an image count too.

use std::collections::BTreeSet;

use domain::limits::TAG_HISTORY_MAX;
use domain::{Digest, Reference, RepositoryName, Tag, image_name, manifest};
use state::View;

use crate::runner::Access;
use crate::types::ReadPullLogRequest;
use crate::{Context, Error, Operation};

/// Their list still fits in one message to a peer.
const DIGESTS_MAX: usize = 20_000;
const NAME_HINT: &str = "name a prefix, REPOSITORY:TAG, REPOSITORY@DIGEST or a digest";

pub(super) struct Selection {
    /// Only the fields that select repositories and images are set.
    pub(super) query: ReadPullLogRequest,
    /// The error if no pull is found either, because the state does not know the name.
    pub(super) unknown: Option<Error>,
}

pub(super) fn select(context: &Context, image: &str, since_ms: u64) -> Result<Selection, Error> {
    Access::RoleOrTeam(Operation::ListPulls).check(context)?;
    let view = context.view();
    let mut query = ReadPullLogRequest { prefixes: vec![String::new()], ..ReadPullLogRequest::default() };
    if !context.may(Operation::ListPulls) {
        query.prefixes = context.administered_prefixes().iter().cloned().collect();
    }
    let mut digests = BTreeSet::new();
    let is_known = if matches!(image, "" | "/") {
        true
    } else if !image.contains('/') && ["sha256:", "sha512:"].iter().any(|start| image.starts_with(start)) {
        let digest = Digest::parse(image).map_err(|error| Error::invalid(error, NAME_HINT))?;
        digests.insert(digest);
        for repository in view.repositories(None, usize::MAX)?.into_iter().chain(view.repository_keeping(&digest)?) {
            if context.may_in_namespace(repository.as_str(), Operation::ListPulls) {
                add_related(view, &repository, digest, &mut digests)?;
            }
        }
        // A digest from an advisory may never have been here.
        true
    } else {
        let parsed = image_name::parse(image.strip_suffix('/').unwrap_or(image));
        let (repository, reference) = parsed.map_err(|error| Error::invalid(error, NAME_HINT))?;
        context.authorize_namespace(repository.as_str(), Operation::ListPulls)?;
        match reference {
            None => {
                query.prefixes = vec![repository.to_string()];
                view.next_repository_under(repository.as_str(), None)?.is_some()
            }
            Some(Reference::Digest(digest)) => {
                add_related(view, &repository, digest, &mut digests)?;
                view.repository(&repository)?.is_some()
            }
            Some(Reference::Tag(tag)) => {
                let targets = targets_since(view, &repository, &tag, since_ms)?;
                targets.iter().try_for_each(|digest| add_related(view, &repository, *digest, &mut digests))?;
                query.repository = repository.to_string();
                query.tag = tag.to_string();
                !targets.is_empty()
            }
        }
    };
    query.digests = digests.iter().map(Digest::to_string).collect();
    let message = format!("there is no `{image}`, and no pull under that name was found");
    let unknown = (!is_known).then(|| Error::not_found(message, "check the name, or name the image's digest"));
    Ok(Selection { query, unknown })
}

/// Every image that the tag has named since then, because the poisoned one may already have been replaced.
fn targets_since(view: &View, name: &RepositoryName, tag: &Tag, since_ms: u64) -> Result<BTreeSet<Digest>, Error> {
    let mut targets = BTreeSet::from_iter(view.kept_tag(name, tag)?);
    for change in view.full_tag_history(name, tag, TAG_HISTORY_MAX)? {
        targets.extend(change.digest);
        if change.at_ms < since_ms {
            break;
        }
    }
    Ok(targets)
}

/// Adds a digest, the manifests that it lists, and those that list it. It adds no other platforms of those.
fn add_related(view: &View, name: &RepositoryName, root: Digest, all: &mut BTreeSet<Digest>) -> Result<(), Error> {
    let children = |digest: &Digest| -> Result<Vec<Digest>, Error> {
        // The image may already be in the trash.
        let Some((media_type, body)) = view.kept_manifest(name, digest)? else { return Ok(Vec::new()) };
        let children = manifest::parse(&body, Some(&media_type)).map(|parsed| parsed.children).unwrap_or_default();
        Ok(children.into_iter().filter(|child| child.may_be_manifest).map(|child| child.digest).collect())
    };
    all.extend(reachable(root, children)?);
    all.extend(reachable(root, |digest| Ok(view.parents(name, digest, DIGESTS_MAX + 1)?))?);
    if all.len() > DIGESTS_MAX {
        let message = format!("the name stands for more than {DIGESTS_MAX} manifests");
        return Err(Error::invalid(message, "choose a shorter period, or name a repository or one image's digest"));
    }
    Ok(())
}

/// Stops early beyond [`DIGESTS_MAX`].
fn reachable(root: Digest, step: impl Fn(&Digest) -> Result<Vec<Digest>, Error>) -> Result<BTreeSet<Digest>, Error> {
    let mut found = BTreeSet::from([root]);
    let mut pending = vec![root];
    while let Some(digest) = pending.pop().filter(|_| found.len() <= DIGESTS_MAX) {
        pending.extend(step(&digest)?.into_iter().filter(|next| found.insert(*next)));
    }
    Ok(found)
}
