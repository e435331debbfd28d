//! Layer 1: computes digests with a state that can be saved and restored, so that a restart need not hash a blob again.
//!
//! ```text
//! sha256    SHA-256 on the fastest block function for the processor
//! ```

mod sha256;

use domain::{Algorithm, Digest};
use sha2::digest::common::hazmat::SerializableState as _;
use sha2::{Digest as _, Sha512};

use self::sha256::Sha256;

#[derive(Clone)]
pub struct DigestHasher(State);

#[derive(Clone)]
enum State {
    Sha256(Sha256),
    Sha512(Box<Sha512>),
}

impl DigestHasher {
    pub fn new(algorithm: Algorithm) -> Self {
        DigestHasher(match algorithm {
            Algorithm::Sha256 => State::Sha256(Sha256::new()),
            Algorithm::Sha512 => State::Sha512(Box::default()),
        })
    }

    pub fn update(&mut self, bytes: &[u8]) {
        match &mut self.0 {
            State::Sha256(state) => state.update(bytes),
            State::Sha512(state) => Sha512::update(state, bytes),
        }
    }

    /// The digest of the bytes so far.
    pub fn finish(&self) -> Digest {
        match self.0.clone() {
            State::Sha256(state) => Digest::Sha256(state.finish()),
            State::Sha512(state) => Digest::Sha512(Sha512::finalize(*state).into()),
        }
    }

    /// Journals store these bytes, so their format must not change.
    pub fn save(&self) -> Vec<u8> {
        match &self.0 {
            State::Sha256(state) => [&[1], state.save().as_slice()].concat(),
            State::Sha512(state) => [&[2], state.serialize().as_slice()].concat(),
        }
    }

    pub fn restore(saved: &[u8]) -> Option<Self> {
        Some(DigestHasher(match saved.split_first()? {
            (1, state) => State::Sha256(Sha256::restore(state)?),
            (2, state) => State::Sha512(Box::new(Sha512::deserialize(state.try_into().ok()?).ok()?)),
            _ => return None,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_can_be_restored_at_any_offset() {
        let bytes = Vec::from_iter((0..=255).cycle().take(300));
        for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
            for offset in 0..=bytes.len() {
                let mut hasher = DigestHasher::new(algorithm);
                hasher.update(&bytes[..offset]);
                assert_eq!(hasher.finish(), algorithm.digest(&bytes[..offset]));
                let mut hasher = DigestHasher::restore(&hasher.save()).unwrap();
                hasher.update(&bytes[offset..]);
                assert_eq!(hasher.finish(), algorithm.digest(&bytes));
            }
        }
    }

    #[test]
    fn saved_states_keep_their_format() {
        let fingerprints = [Algorithm::Sha256, Algorithm::Sha512].map(|algorithm| {
            let mut hasher = DigestHasher::new(algorithm);
            hasher.update(&[7; 200]);
            Algorithm::Sha256.digest(&hasher.save()).hex()[..16].to_owned()
        });
        assert_eq!(fingerprints, ["cf876bbae8442b10", "9d90c95f0905a1dc"]);
    }
}
