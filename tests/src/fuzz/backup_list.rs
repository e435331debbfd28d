//! The list of a backup's blobs. The input lacks the checksum, which a fuzzer could not match.

use backup_format::list::{BlobList, decode};

fn read(bytes: &[u8]) -> Option<BlobList> {
    let mut blobs = Vec::new();
    let left_out = decode(bytes, &mut |blob| blobs.push(blob))?;
    Some(BlobList { blobs, left_out })
}

pub fn check(body: &[u8]) {
    let mut bytes = [body, blake3::hash(body).as_bytes()].concat();
    if let Some(list) = read(&bytes) {
        assert_eq!(list.encode(), bytes, "a list has one encoding");
    }
    bytes[0] ^= 1;
    assert_eq!(decode(&bytes, &mut |blob| panic!("a damaged list yields {blob:?}")), None);
}
