//! Stores a node's secrets in owner-only files. They are encrypted (sealed) if the operator provides a key.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use domain::digest::{decode_hex_bytes, encode_hex};
use tls::ClusterKey;

/// The first line of a sealed file.
const SEALED_HEADER: &str = "longshore sealed 1\n";
/// The key derivation context. See `derive_key` in the BLAKE3 specification, section 2.3.
const KDF_CONTEXT: &str = "longshore 2026-12-22 seal of a node's own files";
const WRONG_KEY_MESSAGE: &str = "the file is not sealed with a key from peer.seal_key_file or peer.seal_key_command";
/// Minimum key length: 128 bits in hexadecimal.
const KEY_LENGTH_MIN: usize = 32;
/// Given instead of the first key, this switches the files back to plaintext.
const CLEAR: &str = "clear";

/// The keys that encrypt a node's secret files.
#[derive(Clone, Debug, Default)]
pub struct SealKeys {
    /// The key for writing. `None` means plaintext.
    current: Option<ClusterKey>,
    /// Earlier keys, used only for reading.
    previous: Vec<ClusterKey>,
}

impl SealKeys {
    /// Parses one key per line, newest first. The first key encrypts, and every key can decrypt. A first line of
    /// `clear` selects plaintext.
    pub fn parse(text: &str) -> Result<SealKeys, String> {
        let unmarked = domain::text::strip_bom(text);
        let mut lines = unmarked.lines().map(str::trim).filter(|line| !line.is_empty());
        let read = |line: &str| {
            if line.len() < KEY_LENGTH_MIN {
                return Err(format!(
                    "a key needs at least {KEY_LENGTH_MIN} characters; generate one with `openssl rand -hex 32`"
                ));
            }
            ClusterKey::from_bytes(&blake3::derive_key(KDF_CONTEXT, line.as_bytes())).ok_or_else(String::new)
        };
        let current = match lines.next().ok_or("no key found")? {
            CLEAR => None,
            line => Some(read(line)?),
        };
        let mut previous: Vec<ClusterKey> = lines.map(read).collect::<Result<_, _>>()?;
        if unmarked != text {
            // Existing files may be sealed with a key that includes the byte order mark.
            previous.extend(text.lines().next().and_then(|marked| read(marked.trim()).ok()));
        }
        Ok(SealKeys { current, previous })
    }

    /// True if files are encrypted when written.
    pub fn is_enabled(&self) -> bool {
        self.current.is_some()
    }
}

/// Reads and writes the secret files in a data directory.
#[derive(Clone, Debug)]
pub struct SecretFiles {
    pub dir: PathBuf,
    pub seal_keys: SealKeys,
}

impl SecretFiles {
    /// Reads a file, or returns `None` if it is missing. Rewrites the file if it does not use the current key.
    /// Blocking.
    pub fn read(&self, name: &str) -> io::Result<Option<String>> {
        let text = match std::fs::read_to_string(self.dir.join(name)) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let Some(sealed) = text.strip_prefix(SEALED_HEADER) else {
            if self.seal_keys.current.is_some() {
                self.reseal(name, &text);
            }
            return Ok(Some(text));
        };
        let corrupt = |reason: &str| io::Error::new(ErrorKind::InvalidData, reason);
        let sealed = decode_hex_bytes(sealed.trim_end()).ok_or_else(|| corrupt("the sealed file is corrupt"))?;
        let open = |key: &ClusterKey| Some(String::from_utf8_lossy(&key.open(name, &sealed)?).into_owned());
        if let Some(text) = self.seal_keys.current.as_ref().and_then(open) {
            return Ok(Some(text));
        }
        let text = self.seal_keys.previous.iter().find_map(open);
        let text = text.ok_or_else(|| io::Error::new(ErrorKind::PermissionDenied, WRONG_KEY_MESSAGE))?;
        self.reseal(name, &text);
        Ok(Some(text))
    }

    /// Rewrites a file with the current key. A failure does not affect the read, and the next start retries.
    fn reseal(&self, name: &str, text: &str) {
        if let Err(error) = self.write(name, text) {
            tracing::warn!(
                code = "secret_sealing_failed",
                name,
                %error,
                "failed to rewrite a secret file with the current seal key"
            );
        }
    }

    /// Writes a file durably. Blocking.
    pub fn write(&self, name: &str, text: &str) -> io::Result<()> {
        match &self.seal_keys.current {
            Some(key) => {
                // Security control: secrets-encrypted-at-rest
                let sealed = encode_hex(&key.seal(name, text.as_bytes()));
                atomic_file::write(&self.dir.join(name), format!("{SEALED_HEADER}{sealed}\n"))
            }
            None => atomic_file::write(&self.dir.join(name), text),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_is_not_part_of_the_key_but_files_sealed_with_it_still_open() {
        let dir = tempfile::tempdir().expect("a folder");
        let files_with = |seal_keys| SecretFiles { dir: dir.path().to_owned(), seal_keys };
        let clean = "1".repeat(64);
        let marked = format!("\u{feff}{clean}");
        let current = ClusterKey::from_bytes(&blake3::derive_key(KDF_CONTEXT, marked.as_bytes()));
        files_with(SealKeys { current, previous: Vec::new() }).write("keys", "a secret").expect("written");
        for key in [marked, clean] {
            assert_eq!(
                files_with(SealKeys::parse(&key).expect("a key")).read("keys").expect("read").as_deref(),
                Some("a secret")
            );
        }
    }

    #[test]
    fn sealed_file_is_unreadable_without_its_key() {
        let dir = tempfile::tempdir().expect("a folder");
        let [one, two] = ["1".repeat(64), "2".repeat(64)];
        let files_with = |keys: &str| SecretFiles {
            dir: dir.path().to_owned(),
            seal_keys: if keys.is_empty() { SealKeys::default() } else { SealKeys::parse(keys).expect("keys") },
        };
        let bytes = || std::fs::read_to_string(dir.path().join("keys")).expect("a file");
        assert_eq!(files_with(&one).read("keys").expect("a missing file is not an error"), None);
        files_with("").write("keys", "a secret").expect("written");
        assert_eq!(bytes(), "a secret");
        // The first read with a key encrypts the file.
        assert_eq!(files_with(&one).read("keys").expect("read").as_deref(), Some("a secret"));
        assert!(bytes().starts_with(SEALED_HEADER) && !bytes().contains("secret"));
        assert_eq!(files_with(&one).read("keys").expect("read").as_deref(), Some("a secret"));
        for wrong in ["", &two] {
            assert!(
                files_with(wrong).read("keys").expect_err("the key is wrong").to_string().contains("seal_key_file")
            );
        }
        std::fs::copy(dir.path().join("keys"), dir.path().join("other")).expect("copied");
        assert!(files_with(&one).read("other").is_err(), "the ciphertext is bound to the file name");
        // Rotate the key, then return to plaintext.
        assert_eq!(files_with(&format!("{two}\n{one}\n")).read("keys").expect("read").as_deref(), Some("a secret"));
        assert!(files_with(&one).read("keys").is_err() && files_with(&two).read("keys").is_ok());
        assert_eq!(files_with(&format!("clear\n{two}")).read("keys").expect("read").as_deref(), Some("a secret"));
        assert_eq!(bytes(), "a secret");
        for wrong in ["", "\n", "short", &format!("{one}\nshort")] {
            assert!(SealKeys::parse(wrong).is_err(), "{wrong:?}");
        }
    }
}
