//! The certificate that the doors of all regions show: since format level 8.

use domain::Revision;

/// The cluster's certificate, and where the next one comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    /// When this row was written. In a command: when the one was that it replaces; 0 for none.
    pub changed: Revision,
    /// PEM, its own certificate first; empty until the first order is through.
    pub chain: String,
    /// Its private key and all about the account at the authority, sealed with the cluster's key.
    pub sealed: Vec<u8>,
    /// URL of the authority's ACME directory; empty where an operator brings the certificates.
    pub directory: String,
    /// The next one is ordered now, however young this one is.
    pub is_due: bool,
    /// Orders that failed in a row.
    pub failures: u32,
    /// What the last of them was told.
    pub failure: String,
}
