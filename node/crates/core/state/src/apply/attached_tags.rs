//! Decides which image a tag such as `sha256-….sig` is attached to.

use domain::reference::{is_referrers_list, is_referrers_tag};
use domain::{Digest, RepositoryName, Tag};

use crate::level::IN_USE_LEVEL;
use crate::table::Error;
use crate::table::read::ReadState;

/// Returns the image that a tag such as `sha256-….sig` belongs to. Clients without referrers support attach signatures
/// and other artifacts through such companion tags.
pub(crate) fn companion_subject(tag: &Tag) -> Option<Digest> {
    let (algorithm, rest) = tag.as_str().split_once('-')?;
    let hex = rest.split('.').next().unwrap_or_default();
    Digest::parse(&format!("{algorithm}:{hex}")).ok()
}

/// Like [`companion_subject`], but the tag's `target` decides. Some tools name an image itself after its digest.
pub(crate) fn attached_image(
    state: &impl ReadState,
    repository: &RepositoryName,
    tag: &Tag,
    target: &Digest,
) -> Result<Option<Digest>, Error> {
    let image = companion_subject(tag);
    if image.is_none() || !state.is_level_active(IN_USE_LEVEL)? {
        return Ok(image);
    }
    let body = if is_referrers_tag(tag) { state.body(repository, target)? } else { None };
    let is_image = body.is_some_and(|row| !is_referrers_list(&row.body, target, std::slice::from_ref(tag)));
    Ok(image.filter(|image| image != target && !is_image))
}
