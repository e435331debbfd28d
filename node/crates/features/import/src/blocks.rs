//! Keeps a site's copies of its source's blocks.
//!
//! A source that was restored from a backup lacks the blocks since then. So a site lifts a block only if the source
//! has recorded a later removal, or if the source recorded no removals when the block was copied.

use std::collections::{BTreeMap, BTreeSet};

use domain::site::SiteBlock;
use domain::{Digest, digest};
use state::command::{BlockDetails, GateChange};
use state::rows::Block;

/// What the source says about its blocks.
pub(crate) struct SourceBlocks<'a> {
    pub(crate) blocks: &'a [SiteBlock],
    pub(crate) lifted: &'a BTreeMap<String, u64>,
}

fn parse_all<'a>(texts: impl IntoIterator<Item = &'a String>) -> Result<Vec<Digest>, digest::Error> {
    texts.into_iter().map(|text| Digest::parse(text)).collect()
}

/// The commands that bring an import's `copies` up to date. Without `has_details`, this cluster cannot store
/// [`BlockDetails`] yet.
pub(crate) fn changes(
    import: &str,
    mut copies: BTreeMap<Digest, Block>,
    source: &SourceBlocks<'_>,
    has_details: bool,
) -> Result<Vec<GateChange>, digest::Error> {
    let set = |digest, reason, parts, details| GateChange::SetBlock {
        digest,
        import: import.to_owned(),
        reason,
        parts,
        details: Box::new(details),
    };
    let mut changes = Vec::new();
    for block in source.blocks {
        let digest = Digest::parse(&block.digest)?;
        let parts = parse_all(block.parts.iter().chain(block.more_parts.iter().filter(|_| has_details)))?;
        let mut details = BlockDetails::default();
        if has_details {
            details.layers = parse_all(&block.layers)?;
            details.since_ms = block.since_ms;
        }
        let is_current = |copy: Block| {
            let has_parts = BTreeSet::from_iter(&parts).is_subset(&BTreeSet::from_iter(&copy.parts));
            let is_same = copy.reason == block.reason && copy.layers == details.layers && has_parts;
            copy.since_ms > details.since_ms || copy.since_ms == details.since_ms && is_same
        };
        if !copies.remove(&digest).is_some_and(is_current) {
            changes.push(set(digest, Some(block.reason.clone()), parts, details));
        }
    }
    for (digest, copy) in copies {
        let is_removed = source.lifted.get(&digest.to_string()).is_some_and(|at_ms| *at_ms > copy.since_ms);
        // Security control: site-keeps-block
        if is_removed || copy.since_ms == 0 {
            changes.push(set(digest, None, Vec::new(), BlockDetails::default()));
        }
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use domain::Revision;
    use state::rows::LastChange;

    use super::*;

    const IMAGE: Digest = Digest::Sha256([1; 32]);
    const LAYER: Digest = Digest::Sha256([2; 32]);

    fn copy(since_ms: u64) -> BTreeMap<Digest, Block> {
        let block = Block {
            reason: "incident".to_owned(),
            parts: Vec::new(),
            changed: LastChange { revision: Revision(1), at_ms: 1, actor: String::new() },
            layers: vec![LAYER],
            blobs: Vec::new(),
            image: String::new(),
            since_ms,
        };
        [(IMAGE, block)].into()
    }

    fn original(since_ms: u64, layers: &[Digest]) -> SiteBlock {
        let layers = layers.iter().map(Digest::to_string).collect();
        SiteBlock { digest: IMAGE.to_string(), reason: "incident".to_owned(), layers, since_ms, ..Default::default() }
    }

    #[test]
    fn site_lifts_a_block_only_for_a_later_removal() {
        let is_lifted = |since_ms, removed_ms: Option<u64>| {
            let lifted = BTreeMap::from_iter(removed_ms.map(|at_ms| (IMAGE.to_string(), at_ms)));
            let found = changes("central", copy(since_ms), &SourceBlocks { blocks: &[], lifted: &lifted }, true);
            matches!(found.unwrap()[..], [GateChange::SetBlock { reason: None, .. }])
        };
        assert!(is_lifted(20, Some(21)));
        assert!(!is_lifted(20, None), "the backup precedes the block");
        assert!(!is_lifted(20, Some(10)), "the backup has the removal of an earlier block");
        assert!(is_lifted(0, None), "the source records no removals");
    }

    #[test]
    fn older_version_of_a_block_does_not_replace_a_newer_one() {
        let count = |block: SiteBlock| {
            let source = SourceBlocks { blocks: &[block], lifted: &BTreeMap::new() };
            changes("central", copy(20), &source, true).unwrap().len()
        };
        assert_eq!([original(10, &[]), original(20, &[LAYER]), original(30, &[])].map(count), [0, 0, 1]);
    }

    #[test]
    fn site_at_an_older_level_copies_what_it_can_store() {
        let block = SiteBlock { more_parts: vec![LAYER.to_string()], ..original(20, &[LAYER]) };
        let source = SourceBlocks { blocks: &[block], lifted: &BTreeMap::new() };
        for has_details in [false, true] {
            let found = changes("central", BTreeMap::new(), &source, has_details).unwrap();
            let [GateChange::SetBlock { parts, details, .. }] = &found[..] else { panic!("{found:?}") };
            assert_eq!([parts.len(), details.layers.len()], [usize::from(has_details); 2]);
        }
    }
}
