//! Lists the items of a full sync in pages: a repository's tags, then its manifests, then its deletions.

use domain::{Digest, Reference, RepositoryName};
use state::rows::PushMirror;
use state::{View, view};

use crate::item::{Item, is_replicated};
use crate::progress::ScanPosition;

const PAGE_SIZE: usize = 64;

/// The items after `position`, and the next position. `None` at the end of the prefix.
pub(crate) fn page(
    view: &View,
    row: &PushMirror,
    position: ScanPosition,
) -> Result<Option<(Vec<Item>, ScanPosition)>, view::Error> {
    let (repository, last) = match &position {
        ScanPosition::Start => return next_repository(view, row, None),
        ScanPosition::Repository(name) => return next_repository(view, row, Some(name)),
        ScanPosition::Tag { repository, last } | ScanPosition::Manifest { repository, last } => {
            (repository.clone(), last.as_deref())
        }
    };
    let Ok(name) = RepositoryName::parse(&repository) else { return next_repository(view, row, Some(&repository)) };
    let item = |reference| Item { repository: name.clone(), reference };
    if matches!(position, ScanPosition::Tag { .. }) {
        let tags = view.tags(&name, last, PAGE_SIZE)?;
        let next = match tags.last() {
            Some((tag, _)) => ScanPosition::Tag { repository, last: Some(tag.to_string()) },
            None => ScanPosition::Manifest { repository, last: None },
        };
        return Ok(Some((tags.into_iter().map(|(tag, _)| item(Some(Reference::Tag(tag)))).collect(), next)));
    }
    let digests = view.manifests(&name, last.and_then(|last| Digest::parse(last).ok()).as_ref(), PAGE_SIZE)?;
    let Some(last) = digests.last() else { return Ok(Some((vec![item(None)], ScanPosition::Repository(repository)))) };
    let next = ScanPosition::Manifest { repository, last: Some(last.to_string()) };
    Ok(Some((digests.into_iter().map(|digest| item(Some(Reference::Digest(digest)))).collect(), next)))
}

fn next_repository(
    view: &View,
    row: &PushMirror,
    last: Option<&str>,
) -> Result<Option<(Vec<Item>, ScanPosition)>, view::Error> {
    // Only the mirror's records still name a deleted repository.
    let names = [view.next_repository_under(&row.prefix, last)?, view.next_sent_repository(&row.name, last)?];
    let Some(name) = names.into_iter().flatten().min() else { return Ok(None) };
    let next = if is_replicated(&row.prefix, &view.upstreams()?, &name) {
        ScanPosition::Tag { repository: name.to_string(), last: None }
    } else {
        ScanPosition::Repository(name.to_string())
    };
    Ok(Some((Vec::new(), next)))
}
