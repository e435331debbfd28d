//! Claims a bucket for a store, and verifies its ownership through the STORE marker object.

use std::future::ready;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use domain::{ClusterId, MemberId, StorageKind, StoreApplicant, StoreId, StoreIdentity};
use futures_util::TryStreamExt as _;
use object_store::path::Path as Key;
use object_store::{Error, ObjectMeta, ObjectStore as _, ObjectStoreExt as _, PutMode, PutPayload};
use runtime::clock;

use super::{Bucket, BucketConfig, agreement, run_on_new_thread, to_io_error};
use crate::disk::format::{FormatError, format_as, write_store_file};
use crate::disk::{
    BucketUnavailable, Layout, StoreMarker, encode_identity, if_exists, parse_identity, read_identity, refuse_newer,
};
use crate::model::BucketSection;

fn read_small_object(bucket: &Bucket, key: &Key) -> io::Result<Option<Bytes>> {
    if_exists(bucket.run_read(async { bucket.objects.get(key).await?.bytes().await }).map_err(to_io_error))
}

/// Reads the STORE marker.
pub(super) fn read_marker(bucket: &Bucket) -> io::Result<Option<StoreMarker>> {
    let found = read_small_object(bucket, &bucket.keys.store_marker())?;
    let text = String::from_utf8_lossy(found.as_deref().unwrap_or_default());
    refuse_newer(&text).map(|()| parse_identity(&text))
}

/// Why a bucket's identity could not be confirmed.
pub(crate) enum OwnershipError {
    /// The STORE marker is missing or names another store.
    Mismatch(String),
    /// The request for the marker failed.
    Unavailable(io::Error),
}

impl Bucket {
    /// Reads the STORE marker. A mismatch with the expected identity blocks further writes.
    pub(super) fn refresh_identity(&self) -> io::Result<Option<StoreMarker>> {
        let mut found = read_marker(self)?;
        let Some(expected) = self.expected else { return Ok(found) };
        if found != Some(expected) {
            // Retry once: the response may have been corrupted in transit.
            found = read_marker(self)?;
        }
        self.is_verified.store(found == Some(expected), Ordering::Relaxed);
        if let Some(other) = describe_mismatch(expected, found) {
            self.breakers.writes.record_failure(other, clock::now());
        }
        Ok(found)
    }

    /// Checks that the bucket is the expected store. Sends no request if the last check succeeded.
    pub(crate) fn check_ownership(&self) -> Result<(), OwnershipError> {
        let Some(expected) = self.expected.filter(|_| !self.is_verified.load(Ordering::Relaxed)) else { return Ok(()) };
        describe_mismatch(expected, self.refresh_identity().map_err(OwnershipError::Unavailable)?)
            .map_or(Ok(()), |reason| Err(OwnershipError::Mismatch(reason)))
    }

    pub(crate) fn require_ownership(&self) -> io::Result<()> {
        self.check_ownership().map_err(|failure| match failure {
            OwnershipError::Mismatch(reason) => io::Error::other(BucketUnavailable(reason)),
            OwnershipError::Unavailable(error) => error,
        })
    }

    /// Why the bucket is unusable or the last write failed.
    pub(crate) fn write_error(&self) -> Option<String> {
        let reason = self.write_settings.lock().unusable_reason.clone();
        reason.or_else(|| self.breakers.writes.last_error())
    }

    /// Tests whether a failing bucket has recovered. Clients are routed to other members meanwhile, so their requests
    /// will not show it.
    pub(crate) fn probe_recovery(&self) -> io::Result<()> {
        let Some(identity) = self.expected else { return Ok(()) };
        if self.breakers.reads.last_error().is_some() {
            self.refresh_identity()?;
        }
        if self.breakers.writes.last_error().is_some() {
            self.require_ownership()?;
            let key = self.keys.for_probe(identity.store).key("again");
            self.put(&key, Bytes::from_static(b"again"))?;
            self.remove(&key)?;
        }
        Ok(())
    }
}

fn describe_mismatch(expected: StoreMarker, found: Option<StoreMarker>) -> Option<String> {
    let store = expected.store;
    match found {
        Some(found) if found == expected => None,
        Some(StoreMarker { store: found, .. }) => Some(format!(
            "the bucket belongs to blob store {found}, but this directory was formatted for store {store}"
        )),
        None => Some(format!(
            "the bucket has no readable STORE object for blob store {store}; check the bucket name and prefix in \
             storage.bucket"
        )),
    }
}

/// Formats a bucket as a member's blob store, with `root` as its local directory. Probes the server first, and saves
/// its capabilities. Blocks; safe to call from any thread.
///
/// A bucket that already belongs to the member keeps its identity and blobs, so a replacement machine can reuse them.
/// So does the bucket of a member that has left. If it belongs to another member, this one gets its own section,
/// provided that it has siblings or that sharing is enabled.
pub fn format(
    root: &Path,
    config: &BucketConfig,
    cluster: ClusterId,
    applicant: StoreApplicant,
) -> Result<StoreIdentity, FormatError> {
    let member = applicant.member;
    let layout = Layout::new(root);
    let storage_error = |source| FormatError::Storage { root: root.to_path_buf(), source };
    let local = read_identity(&layout).map_err(storage_error)?;
    let is_former = |local: &StoreMarker| user_of(&applicant, *local).is_none_or(|user| user == member);
    let former = local.filter(|local| local.bucket.is_some() && is_former(local));
    let failed = |reason: String| FormatError::Bucket { url: config.url.clone(), reason };
    let claimed = run_on_new_thread(config, move |bucket, config| {
        let capabilities = bucket.require_capabilities(config)?;
        bucket.write_settings.lock().integrity = capabilities.integrity_mode();
        let is_atomic = capabilities.has_conditional_create();
        let claimed = claim_store(bucket, cluster, &applicant, local, config.shared, is_atomic)?;
        Ok((claimed, capabilities))
    });
    let (identity, capabilities) = claimed.map_err(|error| failed(error.to_string()))?;
    if former.is_some_and(|former| former != identity && former.bucket == identity.bucket) {
        // A member that rejoins has a new id, and therefore a new section. Its directory holds no replicas.
        write_store_file(&layout, identity).map_err(storage_error)?;
    }
    let store = format_as(root, identity)?;
    capabilities.save(&layout, identity.store).map_err(storage_error)?;
    Ok(store)
}

/// Reads which store is at the top of the configured prefix, so that a join can be checked before anything is written.
/// Blocks; safe to call from any thread.
pub fn storage_kind(config: &BucketConfig) -> Result<StorageKind, FormatError> {
    let top = run_on_new_thread(config, |bucket, _| read_marker(bucket));
    let top = top.map_err(|error| FormatError::Bucket { url: config.url.clone(), reason: error.to_string() })?;
    Ok(StorageKind::Bucket { root: top.map(|marker| marker.store) })
}

fn user_of(applicant: &StoreApplicant, marker: StoreMarker) -> Option<MemberId> {
    applicant.user_of(marker.store, marker.member?)
}

/// True if a top-level store without a known user was shared between siblings, or is now. The first member of a region
/// was admitted without siblings, so only the markers tell it.
fn is_shared_by_markers(applicant: &StoreApplicant, top: StoreMarker, local: Option<StoreMarker>) -> bool {
    // Member ids only grow, so this creator has not left. It joined at the same time, and claimed the bucket first.
    let is_overtaken = top.member > Some(applicant.member) && applicant.stores.contains(&(applicant.member, None));
    let had_section = local.is_some_and(|local| local.bucket == Some(top.store));
    user_of(applicant, top).is_none() && (is_overtaken || had_section)
}

/// Chooses between the top-level store and a section. `local` is the marker in the member's directory.
pub(super) fn claim_store(
    bucket: &Bucket,
    cluster: ClusterId,
    applicant: &StoreApplicant,
    local: Option<StoreMarker>,
    allows_sharing: bool,
    has_conditional_create: bool,
) -> io::Result<StoreMarker> {
    let member = applicant.member;
    let top = claim(bucket, cluster, member, None, has_conditional_create)?;
    // A member keeps its section after its siblings have left.
    let is_shared = allows_sharing
        || applicant.has_siblings
        || is_shared_by_markers(applicant, top, local)
        || read_marker(&bucket.for_section(BucketSection::Member(member)))?.is_some();
    // Several members may join a shared bucket at once, so only its former user takes a vacant top-level store.
    let may_take_over = !is_shared || local == Some(top);
    let user = user_of(applicant, top).or(top.member.filter(|_| !may_take_over)).unwrap_or(member);
    claim_section(bucket, (top, user), (cluster, member), is_shared, has_conditional_create)
}

/// Returns the member's store in a bucket whose top-level store `top` belongs to `user`. Claims a section if needed.
pub(super) fn claim_section(
    bucket: &Bucket,
    (top, user): (StoreMarker, MemberId),
    (cluster, member): (ClusterId, MemberId),
    is_shared: bool,
    has_conditional_create: bool,
) -> io::Result<StoreMarker> {
    if top.cluster != cluster {
        return Err(io::Error::other(format!("it belongs to store {} of another cluster, {}", top.store, top.cluster)));
    }
    if user == member {
        return Ok(top);
    }
    if !is_shared {
        return Err(io::Error::other(format!(
            "region {user} of this cluster already uses it; choose another prefix, or set `storage.bucket_shared = \
             true` to share the bucket (both regions then count as one replica)"
        )));
    }
    let section = bucket.for_section(BucketSection::Member(member));
    claim(&section, cluster, member, Some(top.store), has_conditional_create)
}

/// Writes a STORE marker unless one exists, and returns the bucket's identity, which may be another cluster's. Fails if
/// the prefix holds unrelated objects.
pub(super) fn claim(
    bucket: &Bucket,
    cluster: ClusterId,
    member: MemberId,
    top: Option<StoreId>,
    has_conditional_create: bool,
) -> io::Result<StoreMarker> {
    if let Some(found) = read_marker(bucket)? {
        return Ok(found);
    }
    // Ignore the marker itself: another node may just have written it.
    if let Err(error) = require_empty(bucket, &bucket.keys.store_marker()) {
        // That node may also have begun to use the store.
        return read_marker(bucket)?.ok_or(error);
    }
    let proposal = StoreMarker { store: runtime::random::store_id(), cluster, member: Some(member), bucket: top };
    if has_conditional_create {
        return create_marker(bucket, proposal, has_conditional_create);
    }
    let agreed = agreement::agree(bucket, proposal);
    // All claimants write the same marker, so a late write changes nothing.
    let identity = match read_marker(bucket)? {
        Some(found) => found,
        None => create_marker(bucket, agreed?, has_conditional_create)?,
    };
    if let Err(error) = agreement::remove_votes(bucket) {
        tracing::debug!(%error, "cannot delete the temporary objects of a bucket claim");
    }
    Ok(identity)
}

/// Writes the STORE marker, with a condition if the server accepts one, and reads it back.
fn create_marker(bucket: &Bucket, identity: StoreMarker, has_conditional_create: bool) -> io::Result<StoreMarker> {
    let key = bucket.keys.store_marker();
    let text = || PutPayload::from(encode_identity(identity).into_bytes());
    let objects = bucket.writer().objects;
    match bucket.wait(objects.put_opts(&key, text(), PutMode::Create.into())) {
        Ok(_) | Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => {}
        // The response was lost, or another node won the race.
        Err(_) if read_marker(bucket)?.is_some() => {}
        // An unconditional write could overwrite a concurrent claim that relies on the condition.
        Err(error) if has_conditional_create => return Err(to_io_error(error)),
        Err(_) => drop(bucket.wait(objects.put(&key, text())).map_err(to_io_error)?),
    }
    read_marker(bucket)?.ok_or_else(|| io::Error::other("cannot read back the STORE object after writing it"))
}

/// Fails if the prefix holds any object other than `except`.
fn require_empty(bucket: &Bucket, except: &Key) -> io::Result<()> {
    let prefix = bucket.keys.root();
    let prefix = (!prefix.as_ref().is_empty()).then_some(&prefix);
    // Ignore probe objects: a delayed write may have arrived after their cleanup.
    let probe_prefix = bucket.keys.probes_prefix();
    let is_foreign =
        |found: &ObjectMeta| ready(found.location != *except && !found.location.prefix_matches(&probe_prefix));
    match bucket.wait(bucket.objects.list(prefix).try_filter(is_foreign).try_next()).map_err(to_io_error)? {
        Some(ObjectMeta { location, .. }) => Err(io::Error::other(format!(
            "the prefix contains `{location}` but no readable STORE object; choose an empty prefix"
        ))),
        None => Ok(()),
    }
}

/// The content of the STORE marker after the store has moved away.
const RETIRED_MARKER: &str = "moved to another place\n";

/// Support for `migration`.
impl Bucket {
    /// Whether the bucket is marked as the target of this store's migration.
    pub(crate) fn is_migration_target(&self, identity: StoreMarker) -> io::Result<bool> {
        Ok(read_small_object(self, &self.keys.migration_marker())?
            .is_some_and(|found| found == identity.store.to_string().as_bytes()))
    }

    /// Whether `other`, a marked migration target, is nested under this prefix. Looks for the marker, because one
    /// server can have several endpoints.
    pub(crate) fn contains_target(&self, other: &Bucket) -> io::Result<bool> {
        Ok(other.keys.root().prefix_matches(&self.keys.root())
            && self.size_of(&other.keys.migration_marker())?.is_some())
    }

    /// Marks the bucket as a migration target. Idempotent.
    pub(crate) fn begin_migration(&self, config: &BucketConfig, identity: StoreMarker) -> io::Result<()> {
        if self.is_migration_target(identity)? {
            return Ok(());
        }
        if let Some(StoreMarker { store, .. }) = read_marker(self)? {
            return Err(io::Error::other(format!(
                "the bucket already belongs to blob store {store}; choose another prefix"
            )));
        }
        require_empty(self, &self.keys.store_marker())?;
        self.require_capabilities(config)?;
        self.put(&self.keys.migration_marker(), identity.store.to_string().into())
    }

    /// Writes the STORE marker once all replicas are copied. The migration marker stays.
    pub(crate) fn write_store_marker(&self, identity: StoreMarker) -> io::Result<()> {
        self.put(&self.keys.store_marker(), encode_identity(identity).into())
    }

    pub(crate) fn remove_migration_marker(&self) -> io::Result<()> {
        self.remove(&self.keys.migration_marker())
    }

    /// Invalidates the STORE marker. Deleting the blobs is left to the operator.
    pub(crate) fn retire(&self) -> io::Result<()> {
        self.put(&self.keys.store_marker(), RETIRED_MARKER.into())
    }

    pub(crate) fn is_retired(&self) -> io::Result<bool> {
        Ok(read_small_object(self, &self.keys.store_marker())?.is_some_and(|text| text == RETIRED_MARKER.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retired_marker_is_not_a_valid_identity() {
        assert_eq!(parse_identity(RETIRED_MARKER), None);
    }
}
