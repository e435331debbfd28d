//! The probed capabilities of a bucket's server, and the write settings derived from them. They are saved next to the
//! `STORE` file and rechecked at each start, because a server may be upgraded, replaced or put behind a proxy.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use domain::StoreId;
use itertools::Itertools as _;

use super::check::{
    CHECKSUM, CONDITIONAL_CREATE, Capability, Depth, Importance, SIGNATURE, UNEQUAL_PARTS, check, describe_missing,
    essential_probe_names,
};
use super::driver::IntegrityMode;
use super::{Bucket, BucketConfig, WriteSettings, run_on_new_thread};
use crate::disk::{Layout, if_exists, read_identity, write_synced};

const HEADER: &str = "longshore capabilities 1";

/// Whether each probe passed, by probe name. Probes that never had a conclusive result are absent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Capabilities(BTreeMap<String, bool>);

impl Capabilities {
    /// Applies newer probe results, ignoring inconclusive ones.
    pub(super) fn merge(mut self, probed: &[Capability]) -> Capabilities {
        let results = probed.iter().filter(|probed| probed.is_conclusive);
        self.0.extend(results.map(|probed| (probed.name.to_owned(), probed.outcome.is_ok())));
        self
    }

    fn has(&self, name: &str) -> bool {
        self.0.get(name) == Some(&true)
    }

    /// The cheapest integrity mode that the server enforces for both objects and parts.
    pub(super) fn integrity_mode(&self) -> IntegrityMode {
        let is_supported = |(_, names): &(IntegrityMode, [&str; 2])| names.iter().all(|name| self.has(name));
        let modes = [(IntegrityMode::Checksum, CHECKSUM), (IntegrityMode::Signature, SIGNATURE)];
        modes.into_iter().find(is_supported).map_or(IntegrityMode::ReadBack, |(mode, _)| mode)
    }

    fn write_settings(&self) -> WriteSettings {
        WriteSettings {
            integrity: self.integrity_mode(),
            allows_unequal_parts: self.has(UNEQUAL_PARTS),
            unusable_reason: None,
        }
    }

    /// Whether the server supports an atomic create-if-absent.
    pub(super) fn has_conditional_create(&self) -> bool {
        self.has(CONDITIONAL_CREATE)
    }

    /// Describes the results that differ from the saved ones.
    fn changes(&self, probed: &[Capability]) -> Vec<String> {
        let has_changed =
            |probed: &&Capability| probed.is_conclusive && self.0.get(probed.name) == Some(&probed.outcome.is_err());
        let describe = |probed: &Capability| match &probed.outcome {
            Ok(detail) => format!("{} is now supported: {detail}", probed.name),
            Err(reason) => format!("{} is no longer supported: {reason}", probed.name),
        };
        probed.iter().filter(has_changed).map(describe).collect()
    }

    fn is_complete(&self) -> bool {
        essential_probe_names().all(|name| self.0.contains_key(name))
    }

    fn encode(&self, store: StoreId) -> String {
        let lines = self.0.iter().map(|(name, has)| format!("{name} = {}\n", if *has { "yes" } else { "no" })).join("");
        format!("{HEADER}\nid {store}\n{lines}")
    }

    /// Returns an empty set if the text is malformed or belongs to another store.
    fn parse(text: &str, store: StoreId) -> Capabilities {
        let lines = text.strip_prefix(&format!("{HEADER}\nid {store}\n")).unwrap_or_default().lines();
        let line = |line: &str| match line.split_once(" = ")? {
            (name, supported @ ("yes" | "no")) => Some((name.to_owned(), supported == "yes")),
            _ => None,
        };
        Capabilities(lines.filter_map(line).collect())
    }

    fn read(layout: &Layout, store: StoreId) -> io::Result<Capabilities> {
        let bytes = if_exists(fs::read(layout.capabilities()))?.unwrap_or_default();
        Ok(Capabilities::parse(&String::from_utf8_lossy(&bytes), store))
    }

    /// Not atomic. Entries that a crash loses are probed again.
    pub(super) fn save(&self, layout: &Layout, store: StoreId) -> io::Result<()> {
        write_synced(&layout.capabilities(), self.encode(store).as_bytes())
    }
}

/// The result of `store check`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketReport {
    pub capabilities: Vec<Capability>,
    /// Describes how writes to this bucket are verified.
    pub integrity: &'static str,
    /// Differences from the capabilities that the node has saved.
    pub changes: Vec<String>,
}

/// Probes a bucket under its prefix, and deletes the probe objects. `root` is the store's directory, which need not
/// exist and is only read. Blocks; safe to call from any thread.
pub fn check_bucket(config: &BucketConfig, root: &Path) -> io::Result<BucketReport> {
    let capabilities = run_on_new_thread(config, |bucket, config| bucket.run_all_probes(config))?;
    let layout = Layout::new(root);
    // The user who runs the check may not have access to that directory.
    let saved =
        read_identity(&layout).ok().flatten().and_then(|identity| Capabilities::read(&layout, identity.store).ok());
    let integrity = match Capabilities::default().merge(&capabilities).integrity_mode() {
        IntegrityMode::Checksum if config.url.starts_with("s3://") => "the server compares a checksum (CRC64NVME)",
        IntegrityMode::Checksum => "the server compares a checksum (MD5)",
        IntegrityMode::Signature => "the server compares a signed hash (SHA-256)",
        IntegrityMode::ReadBack => "each object is read back and compared",
    };
    Ok(BucketReport { changes: saved.unwrap_or_default().changes(&capabilities), capabilities, integrity })
}

/// Writes, reads and deletes a small object. Returns the cluster that owns the bucket, if any. Blocks.
pub fn probe_bucket(config: &BucketConfig) -> io::Result<Option<domain::ClusterId>> {
    run_on_new_thread(config, |bucket, config| {
        let prober = super::probe::Prober::new(config, bucket.keys.for_probe(runtime::random::store_id()))?;
        prober.write_read_delete()?;
        Ok(super::ownership::read_marker(bucket)?.map(|marker| marker.cluster))
    })
}

impl Bucket {
    fn run_all_probes(&self, config: &BucketConfig) -> io::Result<Vec<Capability>> {
        Ok(check(config, self.keys.for_probe(runtime::random::store_id()), Depth::Full)?.capabilities)
    }

    /// Probes all capabilities, and fails if a required one is missing.
    pub(super) fn require_capabilities(&self, config: &BucketConfig) -> io::Result<Capabilities> {
        let probed = self.run_all_probes(config)?;
        describe_missing(&probed)
            .map_or_else(|| Ok(Capabilities::default().merge(&probed)), |reason| Err(io::Error::other(reason)))
    }

    /// Applies the saved capabilities.
    pub(crate) fn load_capabilities(&self, layout: &Layout, store: StoreId) -> io::Result<()> {
        *self.write_settings.lock() = Capabilities::read(layout, store)?.write_settings();
        Ok(())
    }

    /// Runs the cheap probes, and all probes if a result has changed. Logs the changes and updates the write settings.
    /// Writes are refused while a required capability is missing.
    ///
    /// Returns false if the check must be repeated, because the server is unusable or did not respond.
    pub(crate) fn recheck_capabilities(
        &self,
        config: &BucketConfig,
        layout: &Layout,
        store: StoreId,
    ) -> io::Result<bool> {
        self.require_ownership()?;
        // The prefix is always the same, so each check cleans up after one that crashed.
        let run_check = |depth| check(config, self.keys.for_probe(store), depth);
        let (saved, mut probed) = (Capabilities::read(layout, store)?, run_check(Depth::Cheap)?);
        if probed.capabilities.iter().any(|probe| probe.is_required() && !probe.is_conclusive) {
            return Ok(false);
        }
        if !saved.is_complete()
            || !saved.changes(&probed.capabilities).is_empty()
            || self.write_settings.lock().unusable_reason.is_some()
        {
            self.write_settings.lock().integrity = saved.clone().merge(&probed.capabilities).integrity_mode();
            probed = run_check(Depth::Full)?;
        }
        for change in saved.changes(&probed.capabilities) {
            tracing::warn!(code = "bucket_capabilities_changed", change, "object store capabilities changed");
        }
        let (current, results) = (saved.clone().merge(&probed.capabilities), probed.capabilities.iter());
        let unusable_reason = describe_missing(results.filter(|capability| capability.is_conclusive));
        let is_usable = unusable_reason.is_none();
        *self.write_settings.lock() = WriteSettings { unusable_reason, ..current.write_settings() };
        // Do not save the results of an unusable server. Each start then sees the change and runs all probes.
        if is_usable && current != saved {
            current.save(layout, store)?;
        }
        let mut essential = probed.capabilities.iter().filter(|probe| probe.importance != Importance::Optional);
        Ok(is_usable && essential.all(|probe| probe.is_conclusive) && probed.is_cleaned_up)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probe_result(name: &'static str, supported: bool, is_conclusive: bool) -> Capability {
        let probed = if supported { Ok("well".to_owned()) } else { Err("badly".to_owned()) };
        Capability { name, outcome: probed, is_conclusive, importance: Importance::Integrity }
    }

    #[test]
    fn cheapest_mode_supported_for_objects_and_parts_is_chosen() {
        let all = [CHECKSUM, SIGNATURE].concat().into_iter().map(|name| probe_result(name, true, true));
        let all = Capabilities::default().merge(&all.collect::<Vec<_>>());
        assert_eq!(
            (Capabilities::default().integrity_mode(), all.integrity_mode()),
            (IntegrityMode::ReadBack, IntegrityMode::Checksum)
        );
        let signed = all.clone().merge(&[probe_result(CHECKSUM[1], false, true)]);
        assert_eq!(signed.integrity_mode(), IntegrityMode::Signature);
        assert_eq!(signed.merge(&[probe_result(SIGNATURE[0], false, true)]).integrity_mode(), IntegrityMode::ReadBack);
        let (inconclusive, lost) =
            ([probe_result(CHECKSUM[0], false, false)], [probe_result(CHECKSUM[0], false, true)]);
        assert!(
            all.changes(&inconclusive).is_empty() && all.clone().merge(&inconclusive) == all,
            "an inconclusive probe is not a change"
        );
        assert_eq!(all.changes(&lost), ["checksum is no longer supported: badly"]);
    }

    #[test]
    fn file_format_is_stable_and_bound_to_one_store() {
        let store = StoreId([0xAB; 16]);
        let saved = Capabilities::default()
            .merge(&[probe_result(CHECKSUM[0], true, true), probe_result(CONDITIONAL_CREATE, false, true)]);
        let text = format!("longshore capabilities 1\nid {}\nchecksum = yes\ncreate once = no\n", "ab".repeat(16));
        assert_eq!(saved.encode(store), text);
        assert_eq!(Capabilities::parse(&text, store), saved);
        assert_eq!(Capabilities::parse(&text, StoreId([1; 16])), Capabilities::default());
    }
}
