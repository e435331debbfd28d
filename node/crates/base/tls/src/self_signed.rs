//! Generates self-signed server certificates, for use until a trusted CA issues one.

use std::time::Duration;

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose};

use crate::key::{KeyError, key_error};

const DAY: Duration = Duration::from_hours(24);

/// A certificate and its key, in PEM form.
#[derive(Clone, Debug)]
pub struct SelfSignedCertificate {
    pub certificate: String,
    /// PKCS#8.
    pub key: String,
}

/// Generates a certificate for these DNS names and IP addresses. It is valid from one day before `now`, which is the
/// time since the Unix epoch. Fails if a name is invalid.
pub fn generate_self_signed(names: &[String], now: Duration, days: u32) -> Result<SelfSignedCertificate, KeyError> {
    let mut parameters = CertificateParams::new(names.to_vec()).map_err(key_error)?;
    // Some Windows and Apple clients also require a common name.
    if let Some(first) = names.first() {
        parameters.distinguished_name.push(DnType::CommonName, first.as_str());
    }
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    parameters.not_before = epoch + now.saturating_sub(DAY);
    parameters.not_after = epoch + now + DAY * days;
    // Some clients reject a server certificate that is marked as a CA.
    parameters.is_ca = IsCa::ExplicitNoCa;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    // The library would default to P-384, whose signatures make each handshake much more expensive.
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(key_error)?;
    let certificate = parameters.self_signed(&key).map_err(key_error)?;
    Ok(SelfSignedCertificate { certificate: certificate.pem(), key: key.serialize_pem() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CertificatePair, Client, Protocol, TlsServer};

    #[tokio::test]
    async fn certificate_has_requested_validity_and_names() {
        let folder = tempfile::tempdir().expect("a folder");
        let now = Duration::from_secs(1_800_000_000);
        let names = ["127.0.0.1", "registry.example.com"].map(str::to_owned);
        let SelfSignedCertificate { certificate, key } = generate_self_signed(&names, now, 90).expect("generated");
        let (file, key_file) = (folder.path().join("crt"), folder.path().join("key"));
        std::fs::write(&file, &certificate).expect("written");
        std::fs::write(&key_file, key).expect("written");
        let pair = CertificatePair::read(&file, &key_file).expect("a pair");
        assert!(pair.is_valid_at(1_800_000_000) && pair.is_valid_at(1_800_000_000 + 89 * 86_400));
        assert!(!pair.is_valid_at(1_800_000_000 + 91 * 86_400));
        let current =
            generate_self_signed(&names, std::time::UNIX_EPOCH.elapsed().expect("after 1970"), 90).expect("generated");
        std::fs::write(&file, &current.certificate).expect("written");
        std::fs::write(&key_file, current.key).expect("written");
        let server = TlsServer::new(&CertificatePair::read(&file, &key_file).expect("a pair"), &[Protocol::Http1])
            .expect("a server");
        let client = Client::trusting(current.certificate.as_bytes(), Protocol::Http1).expect("a client");
        for name in &names {
            let (client_io, server_io) = tokio::io::duplex(16 * 1024);
            let (connected, accepted) = tokio::join!(client.connect(name, client_io), server.accept(server_io));
            assert!(connected.is_ok() && accepted.is_ok(), "{name}: {:?}", connected.err());
        }
        assert!(generate_self_signed(&["\u{e9}".to_owned()], now, 90).is_err());
    }
}
