//! Row encoding for the cluster's TLS certificate.

use crate::codec::impl_row;
use crate::rows::Certificate;

impl_row!(Certificate { changed, chain, sealed, directory, is_due, failures, failure });
