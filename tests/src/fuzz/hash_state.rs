//! The saved state of a digest. The input serves as a state, and as content whose first byte is the size of its pieces.

use domain::Algorithm;
use resumable_hash::DigestHasher;

pub fn check(bytes: &[u8]) {
    if let Some(saved) = DigestHasher::restore(bytes).map(|hasher| hasher.save()) {
        assert_eq!(DigestHasher::restore(&saved).map(|hasher| hasher.save()), Some(saved));
    }
    let Some((&size, content)) = bytes.split_first() else { return };
    for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
        let mut hasher = DigestHasher::new(algorithm);
        for piece in content.chunks(usize::from(size) + 1) {
            hasher.update(piece);
            hasher = DigestHasher::restore(&hasher.save()).expect("a saved state can be restored");
        }
        assert_eq!(hasher.finish(), algorithm.digest(content));
    }
}
