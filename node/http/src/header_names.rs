//! The names of Longshore, OCI and Docker headers.

use http::{HeaderName, HeaderValue};

pub(super) const API_VERSION: HeaderName = HeaderName::from_static("docker-distribution-api-version");
pub(super) const API_VERSION_VALUE: HeaderValue = HeaderValue::from_static("registry/2.0");
pub(super) const REGION: HeaderName = HeaderName::from_static("longshore-region");
pub(super) const NODE: HeaderName = HeaderName::from_static("longshore-node");
pub(super) const REVISION: HeaderName = HeaderName::from_static("longshore-revision");
pub(super) const MIN_REVISION: HeaderName = HeaderName::from_static("longshore-min-revision");
pub(super) const CONSISTENCY: HeaderName = HeaderName::from_static("longshore-consistency");
pub(super) const OUTCOME: HeaderName = HeaderName::from_static("longshore-outcome");
pub(super) const COPY: HeaderName = HeaderName::from_static(domain::site::COPY_HEADER);
pub(super) const DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
pub(super) const UPLOAD_UUID: HeaderName = HeaderName::from_static("docker-upload-uuid");
pub(super) const CHUNK_MIN: HeaderName = HeaderName::from_static("oci-chunk-min-length");
pub(super) const SUBJECT: HeaderName = HeaderName::from_static("oci-subject");
pub(super) const TAG: HeaderName = HeaderName::from_static("oci-tag");
pub(super) const FILTERS_APPLIED: HeaderName = HeaderName::from_static("oci-filters-applied");
pub(super) const NAMESPACE: HeaderName = HeaderName::from_static("oci-namespace");
