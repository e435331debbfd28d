//! The state hash: the sum mod 2^256 of blake3(space ‖ key length u32 ‖ key ‖ value) over all replicated rows.
//!
//! Using a sum makes the hash incremental and order-independent: a changed row costs one subtraction and one addition.
//! Row hashes are read as little-endian numbers. The hash row itself and the last applied log id are excluded.

use super::space::Space;

/// A 256-bit integer with wrapping arithmetic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HashSum([u64; 4]);

impl HashSum {
    pub(crate) fn from_bytes(bytes: [u8; 32]) -> Self {
        let mut limbs = [0; 4];
        for (limb, chunk) in limbs.iter_mut().zip(bytes.as_chunks::<8>().0) {
            *limb = u64::from_le_bytes(*chunk);
        }
        HashSum(limbs)
    }

    pub(crate) fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        for (chunk, limb) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(self.0) {
            *chunk = limb.to_le_bytes();
        }
        bytes
    }

    pub(crate) fn add(&mut self, other: HashSum) {
        let mut carry = false;
        for (limb, other_limb) in self.0.iter_mut().zip(other.0) {
            (*limb, carry) = limb.carrying_add(other_limb, carry);
        }
    }

    pub(crate) fn subtract(&mut self, other: HashSum) {
        let mut borrow = false;
        for (limb, other_limb) in self.0.iter_mut().zip(other.0) {
            (*limb, borrow) = limb.borrowing_sub(other_limb, borrow);
        }
    }
}

/// True if the row is included in the state hash.
pub(crate) fn is_hashed(key: &[u8]) -> bool {
    key.first().is_some_and(|&space| space != Space::Hash as u8 && space != Space::LastApplied as u8)
}

/// The hash of one row; `key` begins with the space's ordinal.
pub(crate) fn hash_row(key: &[u8], value: &[u8]) -> HashSum {
    let (space, rest) = key.split_at(1);
    let length = u32::try_from(rest.len()).expect("key lengths are bounded by the name and digest limits");
    let mut hasher = blake3::Hasher::new();
    hasher.update(space).update(&length.to_be_bytes()).update(rest).update(value);
    HashSum::from_bytes(*hasher.finalize().as_bytes())
}

/// Computes the state hash from scratch. Rows may be added in any order.
#[derive(Debug, Default)]
pub struct StateHasher(HashSum);

impl StateHasher {
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        if is_hashed(key) {
            self.0.add(hash_row(key, value));
        }
    }

    pub fn hash(&self) -> [u8; 32] {
        self.0.to_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_wraps_and_subtraction_undoes_addition() {
        let all = HashSum::from_bytes([0xff; 32]);
        let one = HashSum([1, 0, 0, 0]);
        let mut sum = all;
        sum.add(one);
        assert_eq!(sum, HashSum::default());
        sum.subtract(one);
        assert_eq!(sum, all);
        let mixed = hash_row(b"\x01", b"v");
        assert_eq!(HashSum::from_bytes(mixed.to_bytes()), mixed);
        let mut sum = mixed;
        sum.add(all);
        sum.subtract(mixed);
        assert_eq!(sum, all);
    }

    #[test]
    fn only_hash_and_last_applied_are_excluded() {
        assert!(!is_hashed(&[0x02]) && !is_hashed(&[0x03]));
        assert!(is_hashed(&[0x01]) && is_hashed(&[0x04]) && is_hashed(&[0x14, 1]));
    }
}
