//! The TLS certificate that the registry serves in all regions (format level 8 and later).

use domain::Revision;

/// The cluster's TLS certificate and its ACME renewal state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Certificate {
    /// Revision of this row. In a command, the expected revision of the current row, or 0 if there is none.
    pub changed: Revision,
    /// PEM chain, leaf first. Empty until the first ACME order completes.
    pub chain: String,
    /// The private key and the ACME account, sealed with the cluster key.
    pub sealed: Vec<u8>,
    /// The ACME directory URL. Empty if an operator supplies the certificates.
    pub directory: String,
    /// Forces a renewal regardless of the certificate's age.
    pub is_due: bool,
    /// Number of consecutive failed orders.
    pub failures: u32,
    /// The error of the last failed order.
    pub failure: String,
}
