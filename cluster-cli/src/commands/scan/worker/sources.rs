//! Counts the entries of each source in a database, and compares two databases.

use std::collections::BTreeMap;

use serde_json::Value;

/// Advisories are withdrawn every day, so a source may lose this many entries, or a quarter if that is more.
const WITHDRAWALS_MAX: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct Sources {
    /// By outermost bucket, such as `debian 12`, `npm::NAME`, or `vulnerability` for the severities. Never zero.
    entries: BTreeMap<String, u64>,
    /// Red Hat has one bucket for all releases. Its advisories name numbered products.
    red_hat_products: BTreeMap<u64, u64>,
}

impl Sources {
    /// Takes one entry of the database. Entries must arrive in the order of their buckets.
    pub(super) fn observe(&mut self, buckets: &[String], key: &[u8], value: &[u8]) {
        let Some(source) = buckets.first() else { return };
        *self.entries.entry(source.clone()).or_default() += 1;
        if source == "Red Hat" {
            let advisory: Value = serde_json::from_slice(value).unwrap_or_default();
            let products = items(&advisory["Entries"]).flat_map(|entry| items(&entry["Affected"]));
            for product in products.filter_map(Value::as_u64) {
                *self.red_hat_products.entry(product).or_default() += 1;
            }
        } else if buckets == ["Red Hat CPE", "repository"] {
            self.observe_red_hat_repository(&String::from_utf8_lossy(key), value);
        }
    }

    /// A repository such as `rhel-9-for-x86_64-baseos-rpms` lists products of the source `Red Hat 9`.
    fn observe_red_hat_repository(&mut self, name: &str, products: &[u8]) {
        let release = name.strip_prefix("rhel-").and_then(|rest| rest.split('-').next()?.parse::<u32>().ok());
        let products: Vec<u64> = serde_json::from_slice(products).unwrap_or_default();
        let largest = products.iter().filter_map(|product| self.red_hat_products.get(product).copied()).max();
        if let Some((release, largest)) = release.zip(largest) {
            let count = self.entries.entry(format!("Red Hat {release}")).or_default();
            *count = largest.max(*count);
        }
    }

    /// `name` is a distribution's release or a language ecosystem.
    pub(super) fn has_advisories(&self, name: &str) -> bool {
        self.entries.keys().any(|source| source.split("::").next() == Some(name))
    }

    /// Describes each source of `active` that is missing here, or much smaller.
    pub(super) fn losses_since(&self, active: &Sources) -> Vec<String> {
        let mut losses = Vec::new();
        for (source, before) in &active.entries {
            let after = self.entries.get(source).copied().unwrap_or(0);
            if after == 0 {
                losses.push(format!("`{source}` is missing"));
            } else if before.saturating_sub(after) > WITHDRAWALS_MAX.max(before / 4) {
                losses.push(format!("`{source}` has {after} of {before} entries"));
            }
        }
        losses
    }
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in super::super) fn sources(counts: &[(&str, u64)]) -> Sources {
        let entries = counts.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect();
        Sources { entries, ..Sources::default() }
    }

    #[test]
    fn lost_and_shrunken_sources_are_losses_but_withdrawals_are_not() {
        let active = sources(&[("debian 12", 100), ("go::a", 5), ("go::b", 1)]);
        assert!(sources(&[("debian 12", 75), ("go::a", 1), ("go::b", 9)]).losses_since(&active).is_empty());
        let losses = sources(&[("debian 12", 74), ("go::a", 900)]).losses_since(&active);
        assert_eq!(losses, ["`debian 12` has 74 of 100 entries", "`go::b` is missing"]);
    }

    #[test]
    fn red_hat_release_needs_an_advisory_for_one_of_its_products() {
        let mut sources = Sources::default();
        sources.observe(&["Red Hat", "demo"].map(str::to_owned), b"CVE-2099-1", br#"{"Entries": [{"Affected": [1]}]}"#);
        let repositories = ["Red Hat CPE", "repository"].map(str::to_owned);
        sources.observe(&repositories, b"rhel-10-for-x86_64-baseos-rpms", b"[2]");
        sources.observe(&repositories, b"rhel-9-for-x86_64-baseos-rpms", b"[0, 1]");
        assert!(sources.has_advisories("Red Hat 9"));
        assert!(!sources.has_advisories("Red Hat 10"));
    }

    #[test]
    fn repeated_or_updated_small_database_has_no_losses() {
        let active = sources(&[("alpine 3.20", 2), ("vulnerability", 2)]);
        assert!(active.losses_since(&active).is_empty());
        let next = sources(&[("alpine 3.20", 1), ("alpine 3.21", 1), ("vulnerability", 1)]);
        assert!(next.losses_since(&active).is_empty());
    }
}
