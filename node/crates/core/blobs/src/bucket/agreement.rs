//! Lets concurrent claims of a bucket agree on one identity, on a server without conditional creates.
//!
//! Claimants vote in numbered rounds, with an empty object for each vote. A claimant adopts a vote that the round
//! already has, or else writes its own. If the previous round then has no other vote, the claimant has decided. That is
//! safe, because a claimant that votes there later finds the decided vote in the next round, and adopts it. This needs
//! listings that show every completed write, but no clock and no lock, so a claimant may stall or crash at any point.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use domain::{ClusterId, MemberId, StoreId};
use futures_util::TryStreamExt as _;
use object_store::path::Path as Key;
use object_store::{ObjectStore as _, ObjectStoreExt as _, PutPayload};
use runtime::Backoff;

use super::{Bucket, to_io_error};
use crate::disk::StoreMarker;

/// A single claimant needs two rounds. With the pauses below, all rounds take at most 40 s.
const ROUNDS_MAX: u32 = 25;
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Returns the same identity to all claimants. The result is valid only if the STORE marker is still missing
/// afterwards, because [`remove_votes`] may run as soon as the marker exists.
pub(super) fn agree(bucket: &Bucket, proposal: StoreMarker) -> io::Result<StoreMarker> {
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    let mut vote = cast_vote(bucket, 0, encode_vote(proposal))?;
    for round in 1..ROUNDS_MAX {
        vote = cast_vote(bucket, round, vote)?;
        if list_votes(bucket, round - 1)?.iter().eq([&vote]) {
            let invalid =
                || io::Error::other(format!("`{}/` contains the unknown object `{vote}`", bucket.keys.votes()));
            return parse_vote(&vote, proposal.bucket).ok_or_else(invalid);
        }
        std::thread::sleep(backoff.next_delay());
    }
    Err(io::Error::other(
        "cannot claim the bucket, because the server has no conditional creates and its listings keep changing or lag \
         behind; try again",
    ))
}

/// Deletes all votes. The STORE marker must exist.
pub(super) fn remove_votes(bucket: &Bucket) -> io::Result<()> {
    list(bucket, &bucket.keys.votes())?.iter().try_for_each(|key| bucket.remove(key))
}

/// Returns a vote that the round has, after writing `preferred` if it had none.
fn cast_vote(bucket: &Bucket, round: u32, preferred: String) -> io::Result<String> {
    if let Some(existing) = list_votes(bucket, round)?.pop_first() {
        return Ok(existing);
    }
    let key = Key::from(format!("{}/{round}/{preferred}", bucket.keys.votes()));
    bucket.wait(bucket.writer().objects.put(&key, PutPayload::new())).map_err(to_io_error)?;
    Ok(preferred)
}

fn list_votes(bucket: &Bucket, round: u32) -> io::Result<BTreeSet<String>> {
    let keys = list(bucket, &Key::from(format!("{}/{round}", bucket.keys.votes())))?;
    Ok(keys.iter().filter_map(Key::filename).map(str::to_owned).collect())
}

fn list(bucket: &Bucket, prefix: &Key) -> io::Result<Vec<Key>> {
    let keys = bucket.objects.list(Some(prefix)).map_ok(|object| object.location);
    bucket.wait(keys.try_collect()).map_err(to_io_error)
}

/// Omits the top-level store, which is the same for all claimants of a prefix.
fn encode_vote(identity: StoreMarker) -> String {
    let member = identity.member.map(|member| member.to_string()).unwrap_or_default();
    format!("{}-{}-{member}", identity.store, identity.cluster)
}

fn parse_vote(vote: &str, top: Option<StoreId>) -> Option<StoreMarker> {
    let mut fields = vote.splitn(3, '-');
    let store = StoreId::from_hex(fields.next()?)?;
    let cluster = ClusterId::from_hex(fields.next()?)?;
    let member = MemberId(fields.next()?.parse().ok()?);
    Some(StoreMarker { store, cluster, member: Some(member), bucket: top })
}
