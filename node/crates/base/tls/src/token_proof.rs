//! Proves possession of a join token or an enrollment token without revealing its secret.
//!
//! The secret is the seed of an Ed25519 key, and the cluster stores a hash of the public key. The token's holder signs
//! the id of the key that it wants admitted. An attacker who obtains the proof, such as a removed node that still
//! responds, can only use it to admit that same key.

use domain::{InvitationId, KeyId};
use ring::digest::{SHA256, digest};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};

/// A prefix for domain separation of the signed message.
const CONTEXT: &[u8] = b"longshore invitation 1\0";
const PUBLIC_BYTES: usize = 32;

fn derive_key_pair(secret: &[u8; 32]) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(secret).expect("any 32 bytes are a seed")
}

fn hash_public_key(public: &[u8]) -> InvitationId {
    InvitationId(digest(&SHA256, public).as_ref().try_into().expect("SHA-256 has 32 bytes"))
}

/// The id under which the cluster stores a token.
pub fn token_id_from_secret(secret: &[u8; 32]) -> InvitationId {
    hash_public_key(derive_key_pair(secret).public_key().as_ref())
}

/// Creates a proof that is only valid for admitting `key`.
pub fn sign_token_proof(secret: &[u8; 32], key: KeyId) -> Vec<u8> {
    let pair = derive_key_pair(secret);
    let signature = pair.sign(&[CONTEXT, key.as_bytes()].concat());
    [pair.public_key().as_ref(), signature.as_ref()].concat()
}

/// Returns the token's id if the proof is valid for `key`.
pub fn verify_token_proof(proof: &[u8], key: KeyId) -> Option<InvitationId> {
    let (public, signature) = proof.split_at_checked(PUBLIC_BYTES)?;
    let signed = [CONTEXT, key.as_bytes()].concat();
    // Security control: token-proof-signature
    UnparsedPublicKey::new(&ED25519, public).verify(&signed, signature).ok()?;
    Some(hash_public_key(public))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_is_bound_to_one_key_and_hides_secret() {
        let (secret, key, other) = ([7; 32], KeyId([1; 32]), KeyId([2; 32]));
        let proof = sign_token_proof(&secret, key);
        assert_eq!(verify_token_proof(&proof, key), Some(token_id_from_secret(&secret)));
        assert_eq!(verify_token_proof(&proof, other), None, "the proof is bound to one key");
        assert_ne!(token_id_from_secret(&[8; 32]), token_id_from_secret(&secret));
        assert!(!proof.windows(32).any(|window| window == secret));
        for at in [0, 31, 32, 95] {
            let mut corrupt = proof.clone();
            corrupt[at] ^= 1;
            assert_eq!(verify_token_proof(&corrupt, key), None, "byte {at}");
        }
        for short in [0, 31, 32, 95] {
            assert_eq!(verify_token_proof(&proof[..short], key), None);
        }
    }
}
