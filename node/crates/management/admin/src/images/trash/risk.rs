//! What a deletion or a purge asks consent for.

use health::units::count;

use crate::runner::{Risk, RiskKind};
use crate::types::TrashOperation;

/// `planned` is the result of a dry run. Any other image, tag or count needs consent again.
pub(super) fn of(planned: &TrashOperation) -> Risk {
    let TrashOperation { repository, digest, manifests, tags, tag_names, .. } = planned;
    let is_permanent = planned.action == "purge" || planned.trash_ms == 0;
    let subject = digest.as_ref().map_or(repository.clone(), |digest| format!("{repository}@{digest}"));
    let verb = if is_permanent { "permanently deletes" } else { "deletes" };
    let mut text = format!("this {verb} {} and {} of {subject}", count(*manifests, "manifest"), count(*tags, "tag"));
    if !tag_names.is_empty() {
        let rest = if *tags > tag_names.len() as u64 { ", …" } else { "" };
        text += &format!(": {}{rest}", tag_names.join(", "));
    }
    let name_to_type = if is_permanent || digest.is_none() { repository.clone() } else { String::new() };
    Risk { name_to_type, ..RiskKind::DeletesImages.of(text) }
}
