//! Where and when an export was taken, and what it is not expected to contain.
//!
//! These facts are comments at the start of the inventory, which earlier releases and other tools ignore.

use std::collections::{BTreeMap, BTreeSet};

use domain::Digest;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Provenance {
    pub revision: u64,
    /// Unknown in the exports of earlier releases, like the incarnation.
    pub cluster: Option<String>,
    pub incarnation: Option<u32>,
    /// The export lists every image under this prefix.
    pub prefix: Option<String>,
    /// The prefixes of pull-through caches.
    pub caches: BTreeSet<String>,
    /// For each repository, the parts of its images that were not fetched from another registry yet.
    pub unfetched: BTreeMap<String, BTreeSet<Digest>>,
    /// For each repository, the manifests that are left out because of a block.
    pub blocked: BTreeMap<String, BTreeSet<Digest>>,
}

impl Provenance {
    /// The lines that follow the title of an inventory, which has the revision.
    pub fn render(&self) -> String {
        let mut text = String::new();
        text.extend(self.cluster.iter().map(|cluster| format!("# cluster {cluster}\n")));
        text.extend(self.incarnation.iter().map(|incarnation| format!("# incarnation {incarnation}\n")));
        text.extend(self.prefix.iter().map(|prefix| format!("# prefix /{prefix}\n")));
        text.extend(self.caches.iter().map(|prefix| format!("# cache {prefix}\n")));
        for (key, repositories) in [("unfetched", &self.unfetched), ("blocked", &self.blocked)] {
            for (repository, digests) in repositories {
                text.extend(digests.iter().map(|digest| format!("# {key} {repository} {digest}\n")));
            }
        }
        text
    }

    /// Returns `None` unless an export wrote the inventory. Skips unknown comments.
    pub fn parse(inventory: &str) -> Option<Provenance> {
        let mut comments = domain::text::strip_bom(inventory).lines().map_while(|line| line.strip_prefix("# "));
        let (revision, _) = comments.next()?.strip_prefix("Longshore inventory at revision ")?.split_once(',')?;
        let mut parsed = Provenance { revision: revision.parse().ok()?, ..Provenance::default() };
        for (key, value) in comments.filter_map(|comment| comment.split_once(' ')) {
            match key {
                "cluster" => parsed.cluster = Some(domain::ClusterId::from_hex(value)?.to_string()),
                "incarnation" => parsed.incarnation = Some(value.parse().ok()?),
                "prefix" => parsed.prefix = Some(value.strip_prefix('/')?.to_owned()),
                "cache" => parsed.caches.extend([value.to_owned()]),
                "unfetched" => add_digest(&mut parsed.unfetched, value)?,
                "blocked" => add_digest(&mut parsed.blocked, value)?,
                _ => {}
            }
        }
        Some(parsed)
    }
}

/// `value` is a repository and a digest.
fn add_digest(repositories: &mut BTreeMap<String, BTreeSet<Digest>>, value: &str) -> Option<()> {
    let (repository, digest) = value.split_once(' ')?;
    repositories.entry(repository.to_owned()).or_default().insert(digest.parse().ok()?);
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inventory;

    #[test]
    fn provenance_round_trips_and_adds_no_digest_to_the_inventory() {
        let full = Provenance {
            revision: 7,
            cluster: Some("ab".repeat(16)),
            incarnation: Some(3),
            prefix: Some(String::new()),
            caches: ["hub".to_owned()].into(),
            unfetched: [("hub/app".to_owned(), [Digest::Sha256([1; 32])].into())].into(),
            blocked: [("team/app".to_owned(), [Digest::Sha256([2; 32])].into())].into(),
        };
        for provenance in [full, Provenance::default()] {
            let text = inventory::render(&provenance, std::iter::empty());
            assert_eq!(inventory::parse(&text), Ok(BTreeSet::new()));
            assert_eq!(Provenance::parse(&text.replace('\n', "\r\n")), Some(provenance));
        }
    }
}
