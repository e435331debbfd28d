//! Puts the findings of a preview into words.

use std::collections::BTreeMap;

use health::units::{bytes, count, thousands};
use proto::admin::{PlannedDeletion, PreviewChangeResponse};

use super::scan::Findings;

const NAMES_PER_WARNING_MAX: usize = 20;
const DELETION_LINES_MAX: usize = 500;
const KEEPS_UNTAGGED: &str = "Images that lose their tags stay and take up space. To free it, limit how long untagged \
                              images are kept, such as `untagged=7d`";
const INCOMPLETE: &str = "the preview stopped at its limit, so more images than these may be affected; preview longer \
                          prefixes one by one";

pub(super) fn describe(findings: Findings) -> PreviewChangeResponse {
    let summary = summary_lines(&findings);
    let totals = [summary.clone(), replica_lines(&findings)].concat();
    let summary = if findings.is_complete && findings.deletions.is_empty() { Vec::new() } else { summary };
    let details = [summary, deletion_lines(&findings), replica_lines(&findings)].concat();
    let [freed_bytes, freed_later_bytes] = [true, false].map(|is_due| findings.freed_bytes(is_due));
    let Findings {
        revision,
        mut warnings,
        deletions,
        unprotected,
        effects,
        effective,
        is_complete,
        ends_protection,
        ..
    } = findings;
    if !unprotected.is_empty() {
        warnings.push(format!(
            "{} would no longer be immutable: {}",
            count(unprotected.len() as u64, "tag"),
            list(&unprotected)
        ));
    }
    warnings.extend(deletion_warnings(&deletions));
    warnings.extend((!is_complete).then(|| INCOMPLETE.to_owned()));
    let loses_images = deletions.iter().any(|deletion| deletion.outcome != "refetched");
    let destructive = loses_images || ends_protection || !unprotected.is_empty() || !is_complete;
    PreviewChangeResponse {
        revision,
        details,
        warnings,
        deletions,
        unprotected,
        effects,
        complete: is_complete,
        destructive,
        totals,
        freed_bytes,
        freed_later_bytes,
        effective,
    }
}

fn list(names: &[String]) -> String {
    match names.split_at(names.len().min(NAMES_PER_WARNING_MAX)) {
        (all, []) => all.join(", "),
        (first, rest) => format!("{} and {} more", first.join(", "), thousands(rest.len() as u64)),
    }
}

/// One sentence for each combination of time, cause and outcome.
fn deletion_warnings(deletions: &[PlannedDeletion]) -> Vec<String> {
    let mut groups = BTreeMap::<_, Vec<String>>::new();
    for deletion in deletions {
        let key = (!deletion.due, deletion.tag.is_empty(), deletion.cause.as_str(), deletion.outcome.as_str());
        groups.entry(key).or_default().push(deletion.image());
    }
    let mut warnings = Vec::new();
    for ((is_later, is_manifest, cause, outcome), names) in groups {
        let what = count(names.len() as u64, if is_manifest { "manifest" } else { "tag" });
        let actor = match cause {
            "size" => "the size limit",
            "unused" => "the limit on unused images",
            "purge" => "removing the cache",
            _ => "retention",
        };
        let action = match outcome {
            "trash" => format!("move {what} to the trash"),
            "refetched" => format!("evict {what} from the cache"),
            _ => format!("permanently delete {what}"),
        };
        let when = if is_later { " later, if nothing is pushed or pulled" } else { "" };
        warnings.push(format!("{actor} would {action}{when}: {}", list(&names)));
    }
    warnings
}

fn summary_lines(findings: &Findings) -> Vec<String> {
    if !findings.has_forecast {
        return Vec::new();
    }
    let due: Vec<&PlannedDeletion> = findings.deletions.iter().filter(|deletion| deletion.due).collect();
    let manifests = due.iter().filter(|deletion| deletion.tag.is_empty()).count() as u64;
    let tags = count(due.len() as u64 - manifests, "tag");
    let bound = if findings.is_complete { "" } else { "At least " };
    let total = format!("{bound}{tags} and {} would be deleted now", count(manifests, "manifest"));
    let mut lines = vec![total];
    lines.extend((!findings.deletions.is_empty()).then(|| describe_freed(findings)));
    lines.extend((!findings.keeping_untagged.is_empty()).then(|| KEEPS_UNTAGGED.to_owned()));
    lines
}

fn describe_freed(findings: &Findings) -> String {
    let bound = if findings.is_complete { "" } else { "at least " };
    let mut text = format!("This frees {bound}{}", bytes(findings.freed_bytes(true)));
    if let later @ 1.. = findings.freed_bytes(false) {
        text += &format!(" now and {} later", bytes(later));
    }
    if findings.freed.keys().any(|deletion| deletion.outcome == "trash") {
        text += ". What moves to the trash stays stored until it expires";
    }
    text
}

fn deletion_lines(findings: &Findings) -> Vec<String> {
    let due: Vec<&PlannedDeletion> = findings.deletions.iter().filter(|deletion| deletion.due).collect();
    let mut lines =
        Vec::from_iter(due.iter().take(DELETION_LINES_MAX).map(|deletion| format!("Delete {}", deletion.image())));
    if let more @ 1.. = due.len().saturating_sub(DELETION_LINES_MAX) {
        lines.push(format!("Delete {} more", thousands(more as u64)));
    }
    lines
}

fn replica_lines(findings: &Findings) -> Vec<String> {
    let mut moves = BTreeMap::<_, u64>::new();
    for region in findings.effects.iter().flat_map(|effect| &effect.replicas).flat_map(|survey| &survey.regions) {
        *moves.entry((&region.region, "fetches")).or_default() += region.copy_bytes;
        *moves.entry((&region.region, "drops")).or_default() += region.drop_bytes;
    }
    let moves = moves.into_iter().filter(|(_, size)| *size > 0);
    moves.map(|((region, action), size)| format!("{region} {action} {}", bytes(size))).collect()
}
