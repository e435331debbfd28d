//! The list of the blobs that a backup needs, and its encoding.
//!
//! After the magic come the prefixes that were left out (a count, and each with its length), and then the blobs in the
//! order of their digests, each as its digest's key, its size and its root. The BLAKE3 hash of all that ends the list.
//! Numbers are big-endian.

use domain::{Blake3Root, Digest};

const MAGIC: &[u8; 8] = b"LSLIST\x00\x01";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlobRef {
    pub digest: Digest,
    pub size: u64,
    pub root: Blake3Root,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlobList {
    /// In the order of their digests.
    pub blobs: Vec<BlobRef>,
    /// The prefixes whose blobs strict residency keeps out of the region that took the backup.
    pub left_out: Vec<String>,
}

impl BlobList {
    pub fn position(&self, digest: &Digest) -> Option<usize> {
        self.blobs.binary_search_by(|blob| blob.digest.cmp(digest)).ok()
    }

    pub fn bytes(&self) -> u64 {
        self.blobs.iter().map(|blob| blob.size).sum()
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend((self.left_out.len() as u64).to_be_bytes());
        for prefix in &self.left_out {
            bytes.extend((prefix.len() as u64).to_be_bytes());
            bytes.extend(prefix.as_bytes());
        }
        for blob in &self.blobs {
            bytes.extend(blob.digest.to_key());
            bytes.extend(blob.size.to_be_bytes());
            bytes.extend(blob.root.0);
        }
        let checksum = blake3::hash(&bytes);
        bytes.extend(checksum.as_bytes());
        bytes
    }
}

fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let (number, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u64::from_be_bytes(*number))
}

/// Returns the prefixes that were left out. Visits no blob unless the checksum is right.
pub fn decode(bytes: &[u8], visit: &mut dyn FnMut(BlobRef)) -> Option<Vec<String>> {
    let (body, checksum) = bytes.split_last_chunk::<32>()?;
    let mut rest = body.strip_prefix(MAGIC).filter(|_| blake3::hash(body).as_bytes() == checksum)?;
    let mut left_out = Vec::new();
    for _ in 0..take_number(&mut rest)? {
        let length = usize::try_from(take_number(&mut rest)?).ok()?;
        left_out.push(String::from_utf8(rest.split_off(..length)?.to_vec()).ok()?);
    }
    while !rest.is_empty() {
        let (digest, mut tail) = Digest::split_key(rest).ok()?;
        let size = take_number(&mut tail)?;
        let (root, tail) = tail.split_first_chunk()?;
        visit(BlobRef { digest, size, root: Blake3Root(*root) });
        rest = tail;
    }
    Some(left_out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> BlobList {
        let digest = Digest::from_raw(domain::Algorithm::Sha256, &[7; 32]).unwrap();
        BlobList { blobs: vec![BlobRef { digest, size: 258, root: Blake3Root([9; 32]) }], left_out: vec!["eu".into()] }
    }

    #[test]
    fn encoding_is_stable() {
        let head = b"LSLIST\x00\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02eu\x01";
        let body = [&head[..], &[7; 32], &[0, 0, 0, 0, 0, 0, 1, 2], &[9; 32]].concat();
        let bytes = [&body[..], blake3::hash(&body).as_bytes()].concat();
        assert_eq!(sample().encode(), bytes);
        let mut blobs = Vec::new();
        let left_out = decode(&bytes, &mut |blob| blobs.push(blob)).unwrap();
        assert_eq!(BlobList { blobs, left_out }, sample());
    }

    #[test]
    fn damaged_list_yields_no_blob() {
        let bytes = sample().encode();
        for at in 0..bytes.len() {
            let mut corrupt = bytes.clone();
            corrupt[at] ^= 1;
            assert_eq!(decode(&corrupt, &mut |_| panic!("byte {at} is corrupt")), None);
            assert_eq!(decode(&bytes[..at], &mut |_| panic!("the list ends at {at}")), None);
        }
    }
}
