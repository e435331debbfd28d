//! Loads and validates a server's certificate chain and private key from PEM files.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};
use zeroize::Zeroizing;

use crate::{pem, provider};

const KEY_TYPES: &str = "RSA with 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519";

/// A certificate chain and the private key of its leaf.
#[derive(Clone, Debug)]
pub struct CertificatePair {
    pub(crate) certified: Arc<CertifiedKey>,
    names: Vec<String>,
    not_before: i64,
    not_after: i64,
    warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificatePairError {
    #[error("{} cannot be read: {reason}", file.display())]
    Unreadable { file: PathBuf, reason: io::ErrorKind },
    #[error("{} holds no {kind} in PEM form", file.display())]
    MissingBlock {
        file: PathBuf,
        /// `certificate` or `private key`.
        kind: &'static str,
    },
    /// The file is malformed, or its key type is unsupported.
    #[error("{} cannot be used: {reason}", file.display())]
    Unusable { file: PathBuf, reason: String },
    #[error("{} is not the key of the first certificate in {}", key.display(), certificate.display())]
    KeyMismatch { certificate: PathBuf, key: PathBuf },
}

impl CertificatePair {
    /// Reads a chain, leaf first, and its key (PKCS#8, PKCS#1 or SEC1). Blocks.
    pub fn read(certificate: &Path, key: &Path) -> Result<CertificatePair, CertificatePairError> {
        CertificatePair::from_pem((certificate.to_owned(), &read(certificate)?), (key.to_owned(), &read(key)?))
    }

    /// Like [`CertificatePair::read`], from PEM strings.
    pub fn parse(chain: &str, key: &str) -> Result<CertificatePair, CertificatePairError> {
        CertificatePair::from_pem(("the chain".into(), chain.as_bytes()), ("the given key".into(), key.as_bytes()))
    }

    /// Like [`CertificatePair::parse`], but accepts the damaged markers and unusable blocks of stored pairs.
    pub fn parse_stored(chain: &str, key: &str) -> Result<CertificatePair, CertificatePairError> {
        let chain = CertificateDer::pem_slice_iter(pem::repair_stored_pem(chain).as_bytes()).flatten().collect();
        let key = Zeroizing::new(pem::repair_stored_pem(key));
        let key = PrivateKeyDer::pem_slice_iter(key.as_bytes()).flatten().next();
        CertificatePair::from_der(("the stored chain".into(), chain), ("the stored key".into(), key))
    }

    /// The paths are only used in messages.
    fn from_pem(
        (chain_file, chain): (PathBuf, &[u8]),
        (key_file, key): (PathBuf, &[u8]),
    ) -> Result<CertificatePair, CertificatePairError> {
        let chain = pem::certificates(chain).map_err(|reason| unusable(&chain_file, reason))?;
        let key = pem::private_key(key).map_err(|reason| unusable(&key_file, reason))?;
        let mut warnings = Vec::new();
        for (file, found) in [(&chain_file, chain.warnings), (&key_file, key.warnings)] {
            warnings.extend(found.iter().map(|warning| format!("{}: {warning}", file.display())));
        }
        warnings.dedup();
        Ok(CertificatePair { warnings, ..CertificatePair::from_der((chain_file, chain.value), (key_file, key.value))? })
    }

    fn from_der(
        (chain_file, chain): (PathBuf, Vec<CertificateDer<'static>>),
        (key_file, key): (PathBuf, Option<PrivateKeyDer<'static>>),
    ) -> Result<CertificatePair, CertificatePairError> {
        let missing_block = |file: &PathBuf, kind| CertificatePairError::MissingBlock { file: file.clone(), kind };
        let leaf = chain.first().ok_or_else(|| missing_block(&chain_file, "certificate"))?;
        let (_, parsed) = X509Certificate::from_der(leaf)
            .map_err(|_| unusable(&chain_file, "its first certificate is not an X.509 certificate".to_owned()))?;
        let names =
            parsed.subject_alternative_name().ok().flatten().into_iter().flat_map(|all| &all.value.general_names);
        let names = names
            .filter_map(|name| if let GeneralName::DNSName(name) = name { Some(name.to_string()) } else { None })
            .collect();
        let validity = parsed.validity();
        let (not_before, not_after) = (validity.not_before.timestamp(), validity.not_after.timestamp());
        let key = key.ok_or_else(|| missing_block(&key_file, "private key"))?;
        let key_type = pem::key_type(&key);
        // Security control: certificate-key-match
        let certified = CertifiedKey::from_der(chain, key, &provider()).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                CertificatePairError::KeyMismatch { certificate: chain_file.clone(), key: key_file.clone() }
            }
            rustls::Error::InvalidCertificate(reason) => {
                unusable(&chain_file, format!("its first certificate is invalid: {reason}"))
            }
            _ => unusable(&key_file, format!("the key is {key_type}, and cannot be loaded; use {KEY_TYPES}")),
        })?;
        Ok(CertificatePair { certified: Arc::new(certified), names, not_before, not_after, warnings: Vec::new() })
    }

    /// One message for each PEM block that has no effect.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    pub fn leaf(&self) -> Option<&CertificateDer<'static>> {
        self.certified.cert.first()
    }

    /// The leaf's DNS subject alternative names.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Compares case-insensitively, without expanding wildcards.
    pub fn has_name(&self, name: &str) -> bool {
        self.names.iter().any(|candidate| candidate.eq_ignore_ascii_case(name))
    }

    /// Whether a client accepts the leaf for `host`, a DNS name or an IP address. Expands wildcards.
    pub fn covers(&self, host: &str) -> bool {
        let leaf = self.leaf().and_then(|leaf| rustls::server::ParsedCertificate::try_from(leaf).ok());
        let name = rustls::pki_types::ServerName::try_from(host).ok();
        leaf.zip(name).is_some_and(|(leaf, name)| rustls::client::verify_server_name(&leaf, &name).is_ok())
    }

    /// The start of validity, in Unix seconds.
    pub fn not_before(&self) -> i64 {
        self.not_before
    }

    /// The end of validity, in Unix seconds.
    pub fn not_after(&self) -> i64 {
        self.not_after
    }

    /// The earliest end of validity among the leaf and its intermediates, in Unix seconds.
    pub fn chain_not_after(&self) -> i64 {
        let chain = self.certified.cert.iter().filter_map(|der| X509Certificate::from_der(der).ok());
        chain.map(|(_, parsed)| parsed.validity().not_after.timestamp()).fold(self.not_after, i64::min)
    }

    /// `now` is in Unix seconds.
    pub fn is_valid_at(&self, now: i64) -> bool {
        (self.not_before..=self.not_after).contains(&now)
    }
}

fn read(file: &Path) -> Result<Vec<u8>, CertificatePairError> {
    let mut bytes = Vec::new();
    let read = fs::File::open(file).and_then(|open| open.take(pem::BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    read.map(|_| bytes)
        .map_err(|error| CertificatePairError::Unreadable { file: file.to_owned(), reason: error.kind() })
}

fn unusable(file: &Path, reason: String) -> CertificatePairError {
    CertificatePairError::Unusable { file: file.to_owned(), reason }
}

impl PartialEq for CertificatePair {
    /// Compares only the chains, because the leaf determines the key.
    fn eq(&self, other: &CertificatePair) -> bool {
        self.certified.cert == other.certified.cert
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    /// Writes a self-signed certificate and key for `name`, valid between the given years.
    pub(crate) fn write_pair(directory: &Path, name: &str, years: (i32, i32)) -> (PathBuf, PathBuf) {
        let key = KeyPair::generate().expect("a key");
        let mut parameters = CertificateParams::new(vec![name.to_owned()]).expect("a name");
        parameters.not_before = rcgen::date_time_ymd(years.0, 1, 1);
        parameters.not_after = rcgen::date_time_ymd(years.1, 1, 1);
        let certificate = parameters.self_signed(&key).expect("signed");
        let files = (directory.join(format!("{name}.crt")), directory.join(format!("{name}.key")));
        fs::write(&files.0, certificate.pem()).expect("written");
        fs::write(&files.1, key.serialize_pem()).expect("written");
        files
    }

    #[test]
    fn invalid_files_give_specific_errors() {
        let directory = tempfile::tempdir().expect("a directory");
        let (certificate, key) = write_pair(directory.path(), "a.example.com", (2020, 2030));
        let (other, other_key) = write_pair(directory.path(), "b.example.com", (2020, 2030));
        let pair = CertificatePair::read(&certificate, &key).expect("a pair");
        assert_eq!(pair.not_after(), 1_893_456_000);
        assert!(pair.is_valid_at(1_800_000_000) && !pair.is_valid_at(1_900_000_000) && !pair.is_valid_at(0));
        assert!(pair != CertificatePair::read(&other, &other_key).expect("a pair") && pair == pair.clone());
        let error = |certificate: &Path, key: &Path| {
            CertificatePair::read(certificate, key).expect_err("the files are invalid")
        };
        assert_eq!(
            error(&certificate, &other_key),
            CertificatePairError::KeyMismatch { certificate: certificate.clone(), key: other_key }
        );
        assert_eq!(error(&key, &key), CertificatePairError::MissingBlock { file: key.clone(), kind: "certificate" });
        assert_eq!(
            error(&certificate, &certificate),
            CertificatePairError::MissingBlock { file: certificate.clone(), kind: "private key" }
        );
        let missing = directory.path().join("missing");
        assert_eq!(
            error(&missing, &key),
            CertificatePairError::Unreadable { file: missing, reason: io::ErrorKind::NotFound }
        );
        let torn = directory.path().join("torn");
        let text = fs::read_to_string(&certificate).expect("read");
        fs::write(&torn, &text[..text.len() / 2]).expect("written");
        assert!(matches!(error(&torn, &key), CertificatePairError::MissingBlock { file, .. }
                | CertificatePairError::Unusable { file, .. } if file == torn));
    }
}
