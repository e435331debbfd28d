//! PEM files with certificates and keys. The input serves as both.

use tls::{CertificatePair, pem_text, repair_stored_pem};

use super::assert_short_message;

pub fn check(bytes: &[u8]) {
    let text = pem_text(bytes);
    assert!(!text.contains('\r'));
    let parse = |text: &str| CertificatePair::parse(text, text).map(drop).map_err(|error| error.to_string());
    let result = parse(&text);
    if let Err(message) = &result {
        assert_short_message(message);
    }
    assert_eq!(parse(&text.replace('\n', "\r\n")).is_ok(), result.is_ok(), "Windows line endings changed the result");
    assert!(repair_stored_pem(&text).is_ascii());
}
