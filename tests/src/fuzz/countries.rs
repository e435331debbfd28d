//! The table of addresses by country. Operators fetch it from elsewhere, and nodes read it while they serve.

/// Whatever the file holds, it is read or refused briefly.
pub fn check(bytes: &[u8]) {
    if let Err(error) = dns::read_countries(bytes) {
        super::brief(&error);
    }
}
