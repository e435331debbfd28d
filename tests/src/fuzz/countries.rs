//! Checks the GeoIP database parser. The file comes from a third party, and nodes load it while serving.

/// Any input must either parse or fail with a short message.
pub fn check(bytes: &[u8]) {
    if let Err(error) = dns::parse_geoip(bytes) {
        super::assert_short_message(&error);
    }
}
