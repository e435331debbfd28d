//! Quota usage and limits, for a bounded number of prefixes.

use state::rows::QuotaRow;

use super::{Number, Value};
use crate::telemetry::names::{self, Metric};

/// The fullest quotas are exported, so the limit never hides the one that is about to refuse pushes.
const PREFIXES_MAX: usize = 100;

pub(super) fn samples(mut quotas: Vec<(String, QuotaRow)>) -> [(Metric, Value); 3] {
    let count = quotas.len();
    quotas.sort_by(|(_, a), (_, b)| fullness(b).total_cmp(&fullness(a)));
    let (mut usage, mut limits) = (Vec::new(), Vec::new());
    for (prefix, row) in quotas.iter().take(PREFIXES_MAX) {
        // Prometheus drops a label whose value is empty.
        let prefix = if prefix.is_empty() { "/" } else { prefix };
        for (resource, used, limit) in limited_resources(row) {
            let labels = vec![("prefix", prefix.to_owned()), ("resource", resource.to_owned())];
            usage.push((labels.clone(), Number::Integer(used)));
            limits.push((labels, Number::Integer(limit)));
        }
    }
    [
        (names::QUOTAS, count.into()),
        (names::QUOTA_USED, Value::Series(usage)),
        (names::QUOTA_LIMIT, Value::Series(limits)),
    ]
}

/// The name, usage and limit of each resource that has a limit.
fn limited_resources(QuotaRow { allowed, used, .. }: &QuotaRow) -> impl Iterator<Item = (&'static str, u64, u64)> {
    let resources = [
        ("bytes", used.bytes, allowed.bytes),
        ("manifests", used.manifests, allowed.manifests),
        ("tags", used.tags, allowed.tags),
        ("repositories", used.repositories, allowed.repositories),
    ];
    resources.into_iter().filter_map(|(name, used, limit)| Some((name, used, limit?)))
}

/// A limit of 0 closes a prefix on purpose, so it does not count as full.
fn fullness(row: &QuotaRow) -> f64 {
    let open = limited_resources(row).filter(|(_, _, limit)| *limit > 0);
    open.map(|(_, used, limit)| used as f64 / limit as f64).fold(0.0, f64::max)
}

#[cfg(test)]
mod tests {
    use state::rows::{Quota, Usage};

    use super::*;

    #[test]
    fn only_the_fullest_quotas_are_exported() {
        let quota = |tags: u64| {
            let allowed = Quota { bytes: None, manifests: None, tags: Some(1_000), repositories: None };
            (format!("team-{tags}"), QuotaRow { allowed, used: Usage { tags, ..Usage::default() }, cursor: None })
        };
        let [_, (_, Value::Series(usage)), _] = samples((0..1_000).map(quota).collect()) else { panic!("no series") };
        let prefixes: Vec<&str> = usage.iter().map(|(labels, _)| labels[0].1.as_str()).collect();
        assert_eq!((prefixes.len(), prefixes[0], prefixes[99]), (100, "team-999", "team-900"));
    }
}
