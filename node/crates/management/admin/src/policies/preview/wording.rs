//! Puts the findings of a preview into words.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use health::units::{bytes, count, name_some, thousands};
use itertools::Itertools as _;
use policy::RiskKind;
use proto::admin::{PlannedDeletion, PreviewChangeResponse, Risk};
use runtime::clock;

use super::scan::Findings;

const NAMES_PER_WARNING_MAX: usize = 20;
const RECENT_MS: u64 = 7 * 86_400_000;
const DELETION_LINES_MAX: usize = 500;
const KEEPS_UNTAGGED: &str = "Images that lose their tags stay and take up space. To free it, limit how long untagged \
                              images are kept, such as `untagged=7d`";
const INCOMPLETE: &str = "the preview stopped at its limit, so more images than these may be affected; preview longer \
                          prefixes one by one";
const INCOMPLETE_ADDITION: &str = "the preview stopped at its limit, so rules may delete images that it does not list";

pub(super) fn describe(mut findings: Findings) -> PreviewChangeResponse {
    let may_lack_risks = !findings.is_complete;
    findings.is_complete &= !findings.lacks_later_deletions;
    let summary = summary_lines(&findings);
    let totals = [summary.clone(), deployed_lines(&findings), replica_lines(&findings)].concat();
    let summary = if findings.is_complete && findings.deletions.is_empty() { Vec::new() } else { summary };
    let details = [summary, deployed_lines(&findings), deletion_lines(&findings), replica_lines(&findings)].concat();
    let [freed_bytes, freed_later_bytes] = [true, false].map(|is_due| findings.freed_bytes(is_due));
    let Findings { mut warnings, mut risks, deletions, unprotected, is_complete, .. } = findings;
    if !unprotected.is_empty() {
        let tags = count(unprotected.len() as u64, "tag");
        let text = format!("{tags} would no longer be immutable: {}", list(&unprotected));
        risks.push(RiskKind::EndsProtection.of_each(&text, &unprotected));
        warnings.push(text);
    }
    for (text, group) in deletion_warnings(&deletions) {
        risks.extend(deletion_risk(&text, &group, findings.adds_images));
        warnings.push(text);
    }
    warnings.extend(recent_use_warning(&deletions, clock::wall_ms()));
    warnings.extend(findings.unseen.into_iter().map(|(_, warning)| warning).unique());
    let incomplete = if findings.adds_images { INCOMPLETE_ADDITION } else { INCOMPLETE };
    warnings.extend((!is_complete).then(|| incomplete.to_owned()));
    risks.extend(may_lack_risks.then(|| RiskKind::DeletesImages.of(incomplete)));
    PreviewChangeResponse {
        revision: findings.revision,
        details,
        warnings,
        deletions,
        unprotected,
        effects: findings.effects,
        complete: is_complete,
        destructive: !risks.is_empty(),
        risks,
        classified: true,
        totals,
        freed_bytes,
        freed_later_bytes,
        effective: findings.effective,
    }
}

fn list(names: &[String]) -> String {
    name_some(names, NAMES_PER_WARNING_MAX)
}

/// Consent to a due deletion covers that image. Consent to a later one covers its repository, because the rule will
/// also apply to what is pushed there next.
fn deletion_risk(text: &str, group: &[&PlannedDeletion], adds_images: bool) -> Option<Risk> {
    let item = |deletion: &&PlannedDeletion| match deletion {
        PlannedDeletion { outcome, .. } if outcome == "refetched" => None,
        PlannedDeletion { due: true, digest, outcome, .. } => Some(format!("{} {digest} {outcome}", deletion.image())),
        PlannedDeletion { repository, outcome, .. } => (!adds_images).then(|| format!("{repository} {outcome}")),
    };
    Some(RiskKind::DeletesImages.of_each(text, group.iter().filter_map(item))).filter(|risk| !risk.keys.is_empty())
}

/// One sentence for each combination of time, cause and outcome, with its deletions.
fn deletion_warnings(deletions: &[PlannedDeletion]) -> Vec<(String, Vec<&PlannedDeletion>)> {
    let mut groups = BTreeMap::<_, Vec<&PlannedDeletion>>::new();
    for deletion in deletions {
        let key = (!deletion.due, deletion.tag.is_empty(), deletion.cause.as_str(), deletion.outcome.as_str());
        groups.entry(key).or_default().push(deletion);
    }
    let mut warnings = Vec::new();
    for ((is_later, is_manifest, cause, outcome), group) in groups {
        let names = Vec::from_iter(group.iter().map(|deletion| deletion.image()));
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
        warnings.push((format!("{actor} would {action}{when}: {}", list(&names)), group));
    }
    warnings
}

/// Names the used images among the deletions, the most recent first. A cache would fetch its own again.
fn recent_use_warning(deletions: &[PlannedDeletion], now_ms: u64) -> Option<String> {
    let is_recent = |it: &&PlannedDeletion| it.outcome != "refetched" && it.last_used_at_ms + RECENT_MS > now_ms;
    let used = deletions.iter().filter(is_recent).sorted_by_key(|it| Reverse(it.last_used_at_ms));
    let names = Vec::from_iter(used.unique_by(|it| (&it.repository, &it.digest)).map(PlannedDeletion::image));
    (!names.is_empty()).then(|| format!("of these, clients have used in the last 7 days: {}", list(&names)))
}

fn deployed_lines(findings: &Findings) -> Vec<String> {
    let names = Vec::from_iter(findings.deployed.iter().map(|(_, name)| name.clone()).unique());
    Vec::from_iter((!names.is_empty()).then(|| format!("Deployed images stay: {}", list(&names))))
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
        text += ". What moves to the trash stays stored until it expires or is purged";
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
