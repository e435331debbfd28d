//! Tags: linearizable registers with a history.

use domain::event::Kind;
use domain::{Digest, RepositoryName, Tag};

use super::immutability::Immutability;
use super::{ApplyContext, ApplyResult};
use crate::command::Precondition;
use crate::outcome::{Outcome, Refusal};
use crate::rows::{EventData, TagRow};
use crate::table::cluster::Marker;
use crate::table::content::{DeletedTagRow, TagMoveRow};
use crate::table::read::{ReadState, decode};
use crate::table::remote::Tombstone;
use crate::table::trash::Item;
use crate::table::{Error, space};

impl ApplyContext<'_> {
    /// Moves a tag, or deletes it if `to` is `None`. The target must differ from the current one.
    pub(super) fn move_tag(
        &mut self,
        repository: &RepositoryName,
        tag: &Tag,
        before: Option<&TagRow>,
        to: Option<&Digest>,
    ) -> Result<(), Error> {
        let (at_ms, actor) = self.authorship()?;
        let region = self.state.region_of(self.proposal.member)?;
        if let Some(before) = before {
            self.state.delete(space::tagged(repository, &before.digest, tag))?;
            self.reset_untagged_mark(repository, &before.digest, None)?;
            self.forget_renewal(space::tag_renewal(repository, tag))?;
        }
        match to {
            Some(digest) => {
                let order = self.tag_order()?;
                let row = TagRow { digest: *digest, revision: self.index, at_ms, actor: actor.clone(), region, order };
                self.state.put(space::tag(repository, tag), &row)?;
                self.state.put(space::tagged(repository, digest, tag), &Marker)?;
                self.remove_entry(repository, &Item::tag(digest, tag))?;
            }
            None if self.legacy.is_some() => self.state.delete(space::tag(repository, tag))?,
            None => {
                self.state.delete(space::tag(repository, tag))?;
                // Garbage collection deletes the tag's history after the grace period.
                let index_key = space::deleted_tag(self.now_ms(), repository, tag);
                self.state.put(index_key, &DeletedTagRow(self.index))?;
            }
        }
        match (before, to) {
            (None, Some(_)) => self.change_repository(repository, |row| row.tags += 1)?,
            (Some(before), None) => {
                self.change_repository(repository, |row| row.tags -= 1)?;
                self.add_tombstone(repository, Tombstone::Tag(tag))?;
                let deleted = EventData::for_content(Kind::TagDeleted, repository, &before.digest);
                self.events.push(EventData { tag: Some(tag.clone()), ..deleted });
            }
            (None, None) | (Some(_), Some(_)) => {}
        }
        self.queue_signed_image(repository, tag)?;
        self.update_pending_tag(repository, tag, to.is_some() && self.should_announce_tags())?;
        self.append_history(repository, tag, TagMoveRow { number: 0, digest: to.copied(), at_ms, actor, region })
    }

    fn append_history(&mut self, repository: &RepositoryName, tag: &Tag, mut row: TagMoveRow) -> Result<(), Error> {
        let prefix = space::history_prefix(repository, tag);
        let newest: Option<TagMoveRow> =
            self.last_with_prefix(&prefix)?.map(|(key, value)| decode(&key, &value)).transpose()?;
        row.number = newest.map_or(1, |newest| newest.number + 1);
        if row.number > self.rules.history_max
            && let Some((key, value)) = self.state.entries_with_prefix(&prefix, None, 1)?.pop()
        {
            let oldest: TagMoveRow = decode(&key, &value)?;
            if row.number - oldest.number >= self.rules.history_max {
                self.state.delete(key)?;
            }
        }
        self.state.put(space::history(repository, tag, self.index.0), &row)
    }

    /// Unconditional failures take priority over the precondition (RFC 9110 §13.2.1).
    pub(super) fn delete_tag(
        &mut self,
        repository: &RepositoryName,
        tag: &Tag,
        condition: Option<&Precondition>,
    ) -> ApplyResult {
        self.state.repository(repository)?.ok_or(Refusal::UnknownRepository)?;
        let before = self.state.tag(repository, tag)?.ok_or(Refusal::UnknownManifest)?;
        Immutability::of(self.state, repository)?.check_tag_deletion(tag)?;
        self.deployments(repository)?.check_all([tag], [])?;
        if condition.is_some_and(|condition| !condition.is_satisfied(Some(&before.digest))) {
            return Err(Refusal::Precondition { current: Some(before.digest) }.into());
        }
        self.discard_tag(repository, tag, &before, &self.deletion(repository)?)?;
        Ok(Outcome::Done)
    }
}
