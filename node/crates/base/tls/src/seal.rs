//! Encryption at rest for secrets in the replicated state. Snapshots and backups copy that state, so secrets are sealed
//! with a cluster key that the nodes store separately.

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use zeroize::Zeroizing;

const KEY_BYTES: usize = 32;
/// The last bytes of a backup that holds keys.
const BACKUP_MARKER: &str = "longshore keys 1";

/// An AES-256-GCM key for sealing a cluster's secrets.
#[derive(Clone, derive_more::Debug)]
#[debug("ClusterKey")]
pub struct ClusterKey(Zeroizing<[u8; KEY_BYTES]>);

impl ClusterKey {
    pub fn generate() -> ClusterKey {
        let mut key = Zeroizing::new([0; KEY_BYTES]);
        SystemRandom::new().fill(key.as_mut()).expect("the operating system provides randomness");
        ClusterKey(key)
    }

    /// None unless `raw` has 32 bytes.
    pub fn from_bytes(raw: &[u8]) -> Option<ClusterKey> {
        raw.try_into().ok().map(|key| ClusterKey(Zeroizing::new(key)))
    }

    /// Derives the key that encrypts the cluster's keys in a backup from an operator's key file.
    pub fn for_backup(key_file: &str) -> Result<ClusterKey, &'static str> {
        let line = domain::text::first_line(key_file).trim();
        // A PEM header or a comment is long enough, but is not secret.
        if line.len() < KEY_BYTES || line.starts_with("-----") || line.starts_with("# ") {
            return Err(
                "its first line must be a random key of at least 32 characters; `openssl rand -hex 32` makes one",
            );
        }
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, b"longshore backup key 1"), line.as_bytes());
        Ok(ClusterKey::from_bytes(derived.as_ref()).expect("SHA-256 has the length of a key"))
    }

    /// Encrypts the cluster's keys into the section that ends a backup: ciphertext, its length (u16), and a marker.
    pub fn seal_backup_section(&self, cluster_keys: &[impl AsRef<[u8]>]) -> Option<Vec<u8>> {
        let keys: Vec<&[u8]> = cluster_keys.iter().map(AsRef::as_ref).collect();
        let sealed = self.seal(BACKUP_MARKER, &Zeroizing::new(keys.concat()));
        Some([&sealed[..], &u16::try_from(sealed.len()).ok()?.to_be_bytes(), BACKUP_MARKER.as_bytes()].concat())
    }

    /// Splits the end of a backup into what comes before its key section, and the ciphertext. None without that
    /// section.
    pub fn split_backup_section(tail: &[u8]) -> Option<(&[u8], &[u8])> {
        let (rest, length) = tail.strip_suffix(BACKUP_MARKER.as_bytes())?.split_last_chunk()?;
        Some(rest.split_at(rest.len().checked_sub(u16::from_be_bytes(*length).into())?))
    }

    /// Decrypts the cluster's keys of a backup. None for another key, or for corrupt ciphertext.
    pub fn open_backup_section(&self, sealed: &[u8]) -> Option<Vec<ClusterKey>> {
        self.open(BACKUP_MARKER, sealed)?.chunks(KEY_BYTES).map(ClusterKey::from_bytes).collect()
    }

    /// The raw key, which must be stored privately.
    pub fn secret(&self) -> &[u8] {
        self.0.as_ref()
    }

    fn cipher(&self) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, self.secret()).expect("a key of the right length"))
    }

    /// Encrypts a secret. `context` is authenticated as associated data, so one sealed secret cannot be substituted for
    /// another.
    pub fn seal(&self, context: &str, secret: &[u8]) -> Vec<u8> {
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).expect("the operating system provides randomness");
        let mut sealed = secret.to_vec();
        let aad = Aad::from(context.as_bytes());
        let sealing = self.cipher().seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), aad, &mut sealed);
        sealing.expect("a secret is far below the cipher's limit");
        [nonce.as_slice(), &sealed].concat()
    }

    /// Decrypts a secret. None for the wrong key or context, or for corrupt ciphertext.
    pub fn open(&self, context: &str, sealed: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let (nonce, sealed) = sealed.split_at_checked(NONCE_LEN)?;
        let mut opened = Zeroizing::new(sealed.to_vec());
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let length = self.cipher().open_in_place(nonce, Aad::from(context.as_bytes()), &mut opened).ok()?.len();
        opened.truncate(length);
        Some(opened)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_section_opens_with_the_same_key_however_its_file_was_saved() {
        let (line, key) = ("1".repeat(32), |text: &str| ClusterKey::for_backup(text).unwrap());
        let backup = [b"state".to_vec(), key(&line).seal_backup_section(&[[1; 32], [2; 32]]).unwrap()].concat();
        let (state, sealed) = ClusterKey::split_backup_section(&backup).unwrap();
        assert_eq!((state, ClusterKey::split_backup_section(state)), (&b"state"[..], None));
        let keys = key(&format!("\u{feff}{line}\r\na note")).open_backup_section(sealed).unwrap();
        assert_eq!(keys.iter().map(ClusterKey::secret).collect::<Vec<_>>(), [[1; 32], [2; 32]]);
        assert!(key(&"2".repeat(32)).open_backup_section(sealed).is_none());
        for weak in ["", "short", "-----BEGIN OPENSSH PRIVATE KEY-----\nabc"] {
            assert!(ClusterKey::for_backup(weak).is_err(), "{weak}");
        }
    }

    #[test]
    fn secret_opens_only_with_same_key_and_context() {
        let key = ClusterKey::generate();
        let sealed = key.seal("authority", b"a secret");
        assert_ne!(sealed, key.seal("authority", b"a secret"), "no nonce is used twice");
        assert!(!sealed.windows(8).any(|window| window == b"a secret"));
        let reloaded = ClusterKey::from_bytes(key.secret()).expect("a key");
        assert_eq!(reloaded.open("authority", &sealed).expect("decryption succeeds").as_slice(), b"a secret");
        assert!(key.open("webhook", &sealed).is_none(), "another context");
        assert!(ClusterKey::generate().open("authority", &sealed).is_none(), "another key");
        for at in 0..sealed.len() {
            let mut corrupt = sealed.clone();
            corrupt[at] ^= 1;
            assert!(key.open("authority", &corrupt).is_none(), "byte {at}");
            assert!(key.open("authority", &sealed[..at]).is_none(), "truncated at {at}");
        }
        assert!(ClusterKey::from_bytes(b"short").is_none());
    }
}
