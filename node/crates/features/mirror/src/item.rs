//! Units of work, and the events that cause them.

use std::collections::BTreeSet;

use domain::event::Kind;
use domain::{Reference, RepositoryName};
use itertools::Itertools as _;
use state::access::covers;
use state::rows::{EventData, Upstream};

/// Something that may differ at the target.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Item {
    pub(crate) repository: RepositoryName,
    /// `None` stands for what was sent and has been deleted here.
    pub(crate) reference: Option<Reference>,
}

/// The work that a page of events causes.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) pushes: Vec<Item>,
    /// These come last, because a manifest stays at the target while a tag there points to it.
    pub(crate) deletions: Vec<Item>,
    /// Repositories that changed without an event for each image.
    pub(crate) repositories: BTreeSet<RepositoryName>,
    pub(crate) needs_full_sync: bool,
}

/// Caches hold partial images, so they are replicated only by a mirror whose prefix is within the cache.
pub(crate) fn is_replicated(prefix: &str, caches: &[Upstream], repository: &RepositoryName) -> bool {
    let excludes = |cache: &Upstream| covers(&cache.prefix, repository.as_str()) && !covers(&cache.prefix, prefix);
    covers(prefix, repository.as_str()) && !caches.iter().any(excludes)
}

pub(crate) fn changes(events: impl Iterator<Item = EventData>, prefix: &str, caches: &[Upstream]) -> Changes {
    let mut changes = Changes::default();
    for event in events {
        changes.needs_full_sync |= event.kind == Kind::ClusterRecovered;
        let Some(repository) = event.repository.filter(|name| is_replicated(prefix, caches, name)) else { continue };
        let (tag, digest) = (event.tag.map(Reference::Tag), event.digest.map(Reference::Digest));
        match event.kind {
            Kind::ManifestPushed => changes.pushes.push(Item { repository, reference: digest }),
            Kind::TagMoved | Kind::TagDeleted => changes.pushes.push(Item { repository, reference: tag }),
            Kind::ManifestDeleted => changes.deletions.push(Item { repository, reference: digest }),
            Kind::RepositoryImported | Kind::RepositoryDeleted => changes.repositories.extend([repository]),
            _ => {}
        }
    }
    // Items run concurrently, so two for one tag could overtake each other.
    Changes {
        pushes: changes.pushes.into_iter().unique().collect(),
        deletions: changes.deletions.into_iter().unique().collect(),
        ..changes
    }
}

#[cfg(test)]
mod tests {
    use domain::{Digest, Tag};

    use super::*;

    fn moved(repository: &str, byte: u8) -> EventData {
        let repository = RepositoryName::parse(repository).expect("valid");
        let event = EventData::for_content(Kind::TagMoved, &repository, &Digest::Sha256([byte; 32]));
        EventData { tag: Tag::parse("latest").ok(), ..event }
    }

    #[test]
    fn moves_of_one_tag_become_one_item() {
        let events = [moved("team/app", 1), moved("teams/app", 1), moved("team/app", 2)];
        assert_eq!(changes(events.into_iter(), "team", &[]).pushes.len(), 1);
    }

    #[test]
    fn cache_is_replicated_only_when_named() {
        let caches = [Upstream { prefix: "hub".into(), ..Upstream::default() }];
        let pushes = |prefix| changes([moved("hub/app", 1)].into_iter(), prefix, &caches).pushes.len();
        assert_eq!(["", "hub", "hub/app"].map(pushes), [0, 1, 1]);
    }
}
