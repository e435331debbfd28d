//! Decides which of the tags, attachments and children in the trash return with a restored image.
//!
//! One command can delete a whole image. Retention, imports and registry clients need several, so a restore must tell
//! their steps from other deletions, such as that of a signature which is no longer trusted.

use domain::reference::is_referrers_list;
use domain::{Digest, Revision, Tag};

use crate::apply::attached_tags::companion_subject;
use crate::apply::graph::{Graph, Node};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::table::Error;
use crate::table::read::ReadState;
use crate::table::trash::Item;

/// How an item came into the trash.
#[derive(Clone)]
pub(super) struct Step {
    revision: Revision,
    actor: String,
    /// See [`crate::table::undo::UndoRow`] for both.
    is_whole: bool,
    is_automatic: bool,
}

impl Step {
    fn of(graph: &Graph<'_, impl ReadState>, item: &Item) -> Result<Option<Step>, Error> {
        let Some(entry) = graph.entry(item)? else { return Ok(None) };
        let undo = graph.undo(item)?.unwrap_or_default();
        Ok(Some(Step {
            revision: entry.deletion.revision,
            actor: entry.deletion.actor,
            is_whole: undo.is_whole,
            is_automatic: undo.is_automatic,
        }))
    }

    /// True if both can be steps of one deletion.
    fn continues(&self, other: &Step) -> bool {
        self.actor == other.actor && !self.is_whole && !other.is_whole
    }
}

/// True for a trashed referrer or companion tag that restoring its image would leave in the trash.
pub(crate) fn is_separate_attachment(graph: &Graph<'_, impl ReadState>, item: &Item) -> Result<bool, Error> {
    let subject = match &item.tag {
        Some(tag) => companion_subject(tag).filter(|subject| *subject != item.digest),
        None => graph.node(&item.digest)?.and_then(|node| node.row.subject),
    };
    let Some(subject) = subject else { return Ok(false) };
    if !graph.is_trashed(&subject)? {
        return graph.is_live(&subject);
    }
    let selection = Selection::new(graph, &Item::manifest(&subject), Revision(0))?;
    Ok(!selection.includes_attachment(graph, &subject, item)?)
}

pub(super) enum Selection {
    /// Everything that was deleted at or after these revisions.
    Since { tags: Revision, attachments: Revision },
    /// What belongs to one deletion (format level 21 and later).
    One {
        image: Digest,
        /// `None` if the name is live, so that only missing children can return.
        deletion: Option<Step>,
        /// The image lost its tags one by one, and they all return.
        has_tag_steps: bool,
        /// The caller may not see earlier deletions.
        since: Revision,
    },
}

impl Default for Selection {
    fn default() -> Self {
        Selection::Since { tags: Revision(0), attachments: Revision(0) }
    }
}

impl Selection {
    /// Selects what undoes the deletion of `named`. Deletions before `since` never belong to it.
    pub(super) fn new(graph: &Graph<'_, impl ReadState>, named: &Item, since: Revision) -> Result<Self, Error> {
        let manifest = Step::of(graph, &Item::manifest(&named.digest))?;
        let mut tags = Vec::new();
        for tag in graph.trashed_tags(&named.digest)? {
            tags.extend(Step::of(graph, &Item::tag(&named.digest, &tag))?);
        }
        let was_tagged = manifest.as_ref().is_some_and(|step| tags.iter().any(|tag| tag.revision == step.revision));
        if !graph.state.is_level_active(SAFE_DEFAULTS_LEVEL)? {
            return Self::with_later_deletions(graph, named, since, was_tagged);
        }
        let is_untagged = manifest.is_some() && !was_tagged;
        let deletion = if named.tag.is_some() {
            Step::of(graph, named)?
        } else {
            // The deletion of an image can begin with its last tag.
            let led_to_it = |tag: &Step| manifest.as_ref().is_none_or(|step| step.is_automatic || step.continues(tag));
            let last_tag = tags.into_iter().max_by_key(|tag| tag.revision);
            last_tag.filter(|tag| tag.revision >= since && led_to_it(tag)).or(manifest)
        };
        let is_automatic = deletion.as_ref().is_some_and(|step| step.is_automatic);
        let has_tag_steps = is_untagged && (named.tag.is_none() || is_automatic);
        Ok(Selection::One { image: named.digest, deletion, has_tag_steps, since })
    }

    /// The rule of earlier format levels.
    fn with_later_deletions(
        graph: &Graph<'_, impl ReadState>,
        named: &Item,
        since: Revision,
        was_tagged: bool,
    ) -> Result<Self, Error> {
        let Some((entry, undo)) = graph.entry(named)?.zip(graph.undo(named)?) else {
            return Ok(Selection::Since { tags: since, attachments: since });
        };
        let deleted = entry.deletion.revision.max(since);
        Ok(Selection::Since {
            tags: if undo.is_whole || was_tagged { deleted } else { since },
            attachments: if undo.is_whole { deleted } else { since },
        })
    }

    /// Whether a tag of the image or of one of its parts returns. A manifest always does.
    pub(super) fn includes_tag(&self, graph: &Graph<'_, impl ReadState>, item: &Item) -> Result<bool, Error> {
        let (image, deletion, has_tag_steps, since) = match self {
            Selection::Since { tags, .. } => return Ok(!graph.is_deleted_before(item, *tags)?),
            Selection::One { image, deletion, has_tag_steps, since } => (image, deletion, has_tag_steps, since),
        };
        if item.tag.is_none() {
            return Ok(true);
        }
        let Some(step) = Step::of(graph, item)?.filter(|step| step.revision >= *since) else { return Ok(false) };
        if item.digest != *image {
            return Ok(Step::of(graph, &Item::manifest(&item.digest))?.is_some_and(|it| it.revision == step.revision));
        }
        Ok(deletion.as_ref().is_some_and(|it| it.revision == step.revision || *has_tag_steps && it.continues(&step)))
    }

    /// Whether a referrer or a companion tag of `subject` returns. True for a live one, which has parts of its own.
    pub(super) fn includes_attachment(
        &self,
        graph: &Graph<'_, impl ReadState>,
        subject: &Digest,
        item: &Item,
    ) -> Result<bool, Error> {
        let (deletion, since) = match self {
            Selection::Since { attachments, .. } => return Ok(!graph.is_deleted_before(item, *attachments)?),
            Selection::One { deletion, since, .. } => (deletion, since),
        };
        let Some(step) = Step::of(graph, item)? else { return Ok(true) };
        let Some(deletion) = deletion.as_ref().filter(|_| step.revision >= *since) else { return Ok(false) };
        if step.revision == deletion.revision {
            return Ok(true);
        }
        let Some(subject) = Step::of(graph, &Item::manifest(subject))? else { return Ok(false) };
        // Rules delete the attachments of an image once it is gone, however it was deleted.
        Ok(step.revision == subject.revision
            || step.is_automatic && step.revision > subject.revision
            || step.continues(&subject) && step.revision > subject.revision.min(deletion.revision))
    }

    /// The children that return with a manifest. It cannot be pulled without them, so only those stay in the trash that
    /// it certainly lacked before its deletion.
    pub(super) fn children(
        &self,
        graph: &Graph<'_, impl ReadState>,
        (digest, node): (&Digest, &Node),
    ) -> Result<Vec<Digest>, Error> {
        let all = Vec::from_iter(node.body.manifests());
        if all.is_empty() || !graph.state.is_level_active(SAFE_DEFAULTS_LEVEL)? {
            return Ok(all);
        }
        let deletion = match (Step::of(graph, &Item::manifest(digest))?, self) {
            (None, Selection::One { deletion, .. }) => deletion.clone(),
            (own, _) => own,
        };
        let complete_since = deletion.filter(|step| step.is_whole).map(|step| step.revision).unwrap_or_default();
        let tags: Vec<Tag> = [graph.state.tags_of(graph.repository, digest)?, graph.trashed_tags(digest)?].concat();
        let is_list = is_referrers_list(&node.body.body, digest, &tags);
        let mut children = Vec::new();
        for child in all {
            let step = Step::of(graph, &Item::manifest(&child))?;
            let was_missing = step.is_some_and(|step| !step.is_whole && step.revision < complete_since);
            // A list of referrers still names those that were deleted. The others return as attachments.
            let is_attachment = is_list && graph.node(&child)?.is_some_and(|node| node.row.subject.is_some());
            if !was_missing && !is_attachment {
                children.push(child);
            }
        }
        Ok(children)
    }
}
