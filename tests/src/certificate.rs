//! Self-signed certificates for loopback addresses.

use std::sync::OnceLock;

use rcgen::{CertificateParams, KeyPair};

/// A self-signed certificate and its private key, both in PEM.
#[derive(Debug)]
pub struct SelfSignedPair {
    pub certificate: String,
    pub key: String,
}

impl SelfSignedPair {
    /// Generates a certificate for 127.0.0.1 and localhost.
    pub fn new() -> SelfSignedPair {
        let names = ["127.0.0.1", "localhost"].map(str::to_owned);
        let key = KeyPair::generate().expect("key generation succeeds");
        let certificate = CertificateParams::new(names).and_then(|parameters| parameters.self_signed(&key));
        SelfSignedPair {
            certificate: certificate.expect("the subject names are valid").pem(),
            key: key.serialize_pem(),
        }
    }
}

impl Default for SelfSignedPair {
    fn default() -> SelfSignedPair {
        SelfSignedPair::new()
    }
}

/// The process-wide certificate that TLS regions present and test clients trust.
pub fn shared() -> &'static SelfSignedPair {
    static SHARED: OnceLock<SelfSignedPair> = OnceLock::new();
    SHARED.get_or_init(SelfSignedPair::new)
}
