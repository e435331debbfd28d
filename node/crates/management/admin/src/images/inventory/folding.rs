//! Recognizes the tags that only attach signatures, attestations and SBOMs to an image of their repository.

use domain::{RepositoryName, Tag};
use state::view::{Error, View, tag_subject};

use super::document::Document;
use crate::local::inventory_index::index::{Repository, TagEntry};

/// The entries of a referrers fallback tag that are examined.
const ENTRIES_MAX: usize = 16;

/// False for an orphan, and for an ordinary image that only has such a name. Reads a tag's manifest only once.
pub(super) fn is_attachment(
    view: &View,
    name: &RepositoryName,
    repository: &Repository,
    tag: &TagEntry,
) -> Result<bool, Error> {
    let digits = tag.name.as_str().strip_prefix("sha256-").and_then(|rest| rest.get(..32));
    let subject = digits.and_then(|digits| u128::from_str_radix(digits, 16).ok()).map(u128::to_be_bytes);
    if !subject.is_some_and(|subject| repository.manifests.contains(|manifest| manifest.digest.cmp(&subject))) {
        return Ok(false);
    }
    if let Some(known) = tag.holds_attachments.get() {
        return Ok(*known);
    }
    let found = holds_attachments(view, name, &tag.name)?;
    Ok(*tag.holds_attachments.get_or_init(|| found))
}

fn holds_attachments(view: &View, repository: &RepositoryName, tag: &Tag) -> Result<bool, Error> {
    let Some((subject, row)) = tag_subject(tag).zip(view.tag(repository, tag)?) else { return Ok(false) };
    if subject == row.digest || view.manifest(repository, &subject)?.is_none() {
        return Ok(false);
    }
    let document = Document::parse(&view.manifest_body(repository, &row.digest)?.unwrap_or_default());
    if tag.as_str().contains('.') {
        return Ok(tag.has_cosign_suffix() && !matches!(document.kind(), "image" | "index" | "chart"));
    }
    // A fallback tag may list only referrers of its subject.
    let Some(entries) = &document.manifests else { return Ok(false) };
    for digest in entries.iter().take(ENTRIES_MAX).filter_map(|entry| entry.digest()) {
        if view.manifest(repository, &digest)?.is_some_and(|row| row.subject != Some(subject)) {
            return Ok(false);
        }
    }
    Ok(true)
}
