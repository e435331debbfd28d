//! Converts the rows of the first release (cc11a46) to the current encoding of format level 1.
//!
//! Each node converts its own state, at whatever index it stopped, and then applies the remaining old entries. All
//! nodes end with equal states because the two steps commute: converting and then applying an entry gives the same rows
//! as applying it with cc11a46 and then converting. So a conversion depends on nothing but the old rows, and old
//! entries keep their old rules.

use bytes::Bytes;
use domain::{ClusterId, RegionId};
use kv::database::{Builder, Entry, Snapshot};

use crate::codec::{DecodeError, Reader, Row, UNKNOWN_VERSION};
use crate::level::{LEGACY_RULES, MIGRATED_INCARNATION};
use crate::rows::{Manifest, Meta};
use crate::table::cluster::{HashRow, RequestRow};
use crate::table::content::{BodyRow, ChildKind, ReferrerRow};
use crate::table::read::{ReadState, row_error};
use crate::table::space::{self, Space};
use crate::table::{Error, StateHasher, TABLE};
use crate::wire::annotations_json;

/// Writes the converted rows and their state hash to `target`. Fails if the old rows do not match their own hash,
/// because the new hash would hide the corruption. Blocking.
pub fn convert_state(old: &Snapshot, cluster: ClusterId, target: &mut Builder) -> Result<(), Error> {
    let (mut old_hash, mut new_hash) = (StateHasher::default(), StateHasher::default());
    for row in old.scan_all(TABLE)? {
        let (key, value) = row?;
        old_hash.add(&key, &value);
        for (key, value) in convert_row(&key, &value, cluster).map_err(row_error(&key))? {
            new_hash.add(&key, &value);
            target.push(TABLE, key, value)?;
        }
    }
    let key = space::root(Space::Hash);
    if old.row::<HashRow>(&key)?.unwrap_or_default().hash != old_hash.hash() {
        return Err(row_error(&key)(DecodeError("the rows do not match the state hash")));
    }
    // Hashes recorded at old ticks describe the old encoding.
    Ok(target.push(TABLE, key, HashRow { hash: new_hash.hash(), recorded: Vec::new() }.encode())?)
}

fn convert_row(key: &[u8], value: &[u8], cluster: ClusterId) -> Result<Vec<Entry>, DecodeError> {
    let is_in = |space: Space| key.first() == Some(&(space as u8));
    let value = if is_in(Space::Hash) {
        return Ok(Vec::new());
    } else if is_in(Space::Manifests) {
        let (manifest, body) = read_manifest(&mut fields(value)?)?;
        let body_key = [&[Space::Bodies as u8], &key[1..]].concat();
        return Ok(vec![(key.to_vec(), manifest.encode()), (body_key, body.encode())]);
    } else if is_in(Space::Meta) {
        let meta = Meta::decode(&[value, &LEGACY_RULES.grace_ms.to_be_bytes()].concat())?;
        Meta { incarnation: MIGRATED_INCARNATION, ..meta }.encode()
    } else if is_in(Space::Requests) {
        RequestRow::legacy(fields(value)?.revision()?).encode()
    } else if is_in(Space::Referrers) {
        read_referrer(&mut fields(value)?)?.encode()
    } else if is_in(Space::Nodes) {
        // Use the cluster id as the join attempt id. No later join generates that value.
        [value, cluster.as_bytes()].concat()
    } else if is_in(Space::Decommissions) {
        // An empty list of unreachable regions.
        [value, &0_u32.to_be_bytes()].concat()
    } else {
        value.to_vec()
    };
    Ok(vec![(key.to_vec(), value)])
}

fn fields(value: &[u8]) -> Result<Reader<'_>, DecodeError> {
    value.strip_prefix(&[1]).map(Reader).ok_or(UNKNOWN_VERSION)
}

fn read_manifest(reader: &mut Reader<'_>) -> Result<(Manifest, BodyRow), DecodeError> {
    let manifest = Manifest {
        size: 0,
        media_type: reader.string()?,
        subject: reader.option(Reader::digest)?,
        artifact_type: reader.option(Reader::string)?,
        revision: reader.revision()?,
        pushed_at_ms: reader.u64()?,
        actor: reader.string()?,
        region: RegionId(reader.u32()?),
    };
    let children = reader.list(|reader| Ok((reader.digest()?, ChildKind::read(reader)?)))?;
    let body = Bytes::copy_from_slice(reader.bytes()?);
    Ok((Manifest { size: body.len() as u64, ..manifest }, BodyRow { children, body }))
}

fn read_referrer(reader: &mut Reader<'_>) -> Result<ReferrerRow, DecodeError> {
    let (media_type, size, artifact_type) = (reader.string()?, reader.u64()?, reader.option(Reader::string)?);
    let pairs = reader.list(|reader| Ok((reader.string()?, reader.string()?)))?;
    Ok(ReferrerRow { media_type, size, artifact_type, annotations: annotations_json(&pairs.into_iter().collect()) })
}

#[cfg(test)]
mod tests;
