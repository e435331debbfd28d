//! The secrets that sign client tokens, as they are sealed in the state.
//!
//! The current secret has 32 bytes. From format level 17, earlier ones can follow, newest first. Each has 32 bytes,
//! and the Unix time at which it was replaced, in big-endian milliseconds.

use credentials::Signer;
use tls::Zeroizing;

type Secret = [u8; 32];

/// A replaced secret still signs for this long, so that no node sees a token before it has the secret.
const PROPAGATION_MS: u64 = 60_000;
/// It verifies for this long, which is the default lifetime of a login.
const OVERLAP_MS: u64 = 12 * 3_600_000;
const REPLACED_MAX: usize = 64;

/// The replaced secrets that are still valid, with their times.
fn replaced(encoded: &[u8], now_ms: u64) -> impl Iterator<Item = (&Secret, u64)> {
    let entries = encoded.as_chunks::<40>().0.iter();
    let all = entries.filter_map(|entry| Some((entry.first_chunk()?, u64::from_be_bytes(*entry.last_chunk()?))));
    all.filter(move |(_, at_ms)| now_ms.abs_diff(*at_ms) < OVERLAP_MS)
}

/// `previous` is empty if its tokens must end immediately.
pub(super) fn rotate(previous: &[u8], new: Secret, now_ms: u64) -> Zeroizing<Vec<u8>> {
    let mut encoded = Zeroizing::new(new.to_vec());
    if let Some((current, rest)) = previous.split_first_chunk() {
        for (secret, at_ms) in [(current, now_ms)].into_iter().chain(replaced(rest, now_ms)).take(REPLACED_MAX) {
            encoded.extend(secret.iter().chain(&at_ms.to_be_bytes()));
        }
    }
    encoded
}

pub(super) fn signer(encoded: &[u8], now_ms: u64) -> Option<Signer> {
    let (current, rest) = encoded.split_first_chunk()?;
    let secrets = [current].into_iter().chain(replaced(rest, now_ms).map(|(secret, _)| secret));
    let mut signers: Vec<_> = secrets.map(|secret| Signer::new(secret, "token")).collect();
    let signing = replaced(rest, now_ms).filter(|(_, at_ms)| now_ms < at_ms + PROPAGATION_MS).count();
    Some(signers.remove(signing).also_accepting(signers))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_survive_rotations_until_the_overlap_ends() {
        let first = rotate(&[], [1; 32], 0);
        let third = rotate(&rotate(&first, [2; 32], 0), [3; 32], 1000);
        let accepts = |verifying: &[u8], signing: &[u8], now_ms| {
            let [verifying, signing] = [verifying, signing].map(|it| signer(it, now_ms).unwrap().derive("session"));
            let is_valid = verifying.verify(&signing.sign(b"token")).is_some();
            assert_eq!(verifying.open::<u8>("p", &signing.seal("p", &1)).is_some(), is_valid);
            is_valid
        };
        assert!(accepts(&third, &first, OVERLAP_MS - 1) && !accepts(&third, &first, OVERLAP_MS));
        assert!(accepts(&first, &third, 2000), "a node that lags behind");
        assert!(!accepts(&first, &third, PROPAGATION_MS));
        assert!(!signer(&third, OVERLAP_MS - 1).unwrap().has_same_key(&signer(&third, OVERLAP_MS).unwrap()));
    }
}
