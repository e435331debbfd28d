//! Tests of the mapping from registry errors to HTTP responses.

use domain::{MemberName, RepositoryName};
use registry::{QuotaExceeded, Unavailable};

use super::*;

fn member() -> MemberName {
    MemberName::parse("tokyo").expect("valid")
}

fn repository() -> RepositoryName {
    RepositoryName::parse("team/api").expect("valid")
}

fn digest() -> Digest {
    Digest::Sha256([0xab; 32])
}

fn partitioned() -> Unavailable {
    Unavailable { member: member(), is_plain: true, is_partitioned: true, detail: "no leader".to_owned() }
}

#[track_caller]
fn check(error: impl Into<ApiError>, status: u16, code: &str, has_retry_after: bool) {
    let failure = error.into();
    assert_eq!(shape(&failure), (status, code.to_owned(), has_retry_after), "{failure:?}");
    assert!((400..500).contains(&status) != (code == "UNKNOWN" || code == "UNAVAILABLE"), "{code} on {status}");
}

#[test]
fn maps_read_and_write_faults() {
    check(ReadFault::Unavailable(partitioned()), 503, "UNAVAILABLE", true);
    check(ReadFault::Internal { detail: String::new() }, 503, "UNAVAILABLE", true);
    check(WriteFault::Busy, 429, "TOOMANYREQUESTS", true);
    check(WriteFault::Unavailable(partitioned()), 503, "UNAVAILABLE", true);
    check(WriteFault::OutcomeUnknown, 504, "UNKNOWN", false);
    let applied = || WriteFault::NotYetDurable { revision: Revision(9), have: 2, need: 3 };
    check(applied(), 504, "UNKNOWN", false);
    let response = ApiError::from(applied()).into_response();
    assert_eq!(response.headers().get(OUTCOME).map(HeaderValue::as_bytes), Some(b"applied".as_slice()));
    assert_eq!(response.headers().get("longshore-revision").map(HeaderValue::as_bytes), Some(b"9".as_slice()));
    check(WriteFault::Internal { detail: String::new() }, 500, "UNKNOWN", false);
    let unknown = ApiError::from(WriteFault::OutcomeUnknown).into_response();
    assert_eq!(unknown.headers().get(OUTCOME).map(HeaderValue::as_bytes), Some(b"unknown".as_slice()));
}

#[test]
fn maps_blob_errors() {
    let (digest, repository) = (digest(), repository());
    check(
        blob::ReadError::Unknown { digest, repository: repository.clone(), revision: Revision(7) },
        404,
        "BLOB_UNKNOWN",
        false,
    );
    check(blob::ReadError::Fetch(FetchError::NoHolder { digest }), 503, "UNAVAILABLE", true);
    let detail = String::new();
    check(FetchError::Unreachable { digest, detail: detail.clone() }, 503, "UNAVAILABLE", true);
    check(FetchError::Busy { digest, detail: detail.clone() }, 429, "TOOMANYREQUESTS", true);
    check(FetchError::Local { digest, detail }, 503, "UNAVAILABLE", true);
    check(blob::ReadError::Read(ReadFault::Unavailable(partitioned())), 503, "UNAVAILABLE", true);
    check(blob::DeleteError::Unknown { digest, repository: repository.clone() }, 404, "BLOB_UNKNOWN", false);
    check(blob::DeleteError::Referenced { digest, repository }, 405, "DENIED", false);
    check(blob::DeleteError::Precondition { current: digest }, 412, "DENIED", false);
    check(blob::DeleteError::Write(WriteFault::Busy), 429, "TOOMANYREQUESTS", true);
}

#[test]
fn maps_upload_errors() {
    let detail = String::new();
    check(upload::Error::Unknown, 404, "BLOB_UPLOAD_UNKNOWN", false);
    check(upload::Error::Offset { offset: 1 }, 416, "BLOB_UPLOAD_INVALID", false);
    check(upload::Error::Body { detail: detail.clone() }, 400, "BLOB_UPLOAD_INVALID", false);
    check(upload::Error::Length { expected: 1, given: 2 }, 400, "SIZE_INVALID", false);
    check(upload::Error::Busy { by: detail.clone() }, 503, "UNAVAILABLE", true);
    check(upload::Error::Preempted, 400, "BLOB_UPLOAD_INVALID", false);
    check(
        upload::Error::Digest(Box::new(upload::DigestMismatch { expected: digest(), actual: digest() })),
        400,
        "DIGEST_INVALID",
        false,
    );
    check(upload::Error::TooMany, 429, "TOOMANYREQUESTS", true);
    check(
        upload::Error::Full { member: member(), free: 1, reserve: 2, would_purge_help: false },
        503,
        "UNAVAILABLE",
        true,
    );
    check(upload::Error::OwnerUnreachable { member: member(), owner: member() }, 503, "UNAVAILABLE", true);
    check(upload::Error::Storage { detail }, 503, "UNAVAILABLE", true);
    check(upload::Error::Write(WriteFault::Unavailable(partitioned())), 503, "UNAVAILABLE", true);
    let (prefix, message) = ("team".to_owned(), state::outcome::QuotaResource::Bytes);
    let exceeded = QuotaExceeded {
        prefix,
        resource: message,
        used: 9,
        requested: 2,
        allowed: 10,
        cause: state::outcome::QuotaCause::Images,
    };
    check(upload::Error::Write(WriteFault::Quota(Box::new(exceeded))), 403, "DENIED", false);
    check(upload::Error::Read(ReadFault::Unavailable(partitioned())), 503, "UNAVAILABLE", true);
    let bad = content_range::parse("x").expect_err("malformed");
    check(bad, 400, "BLOB_UPLOAD_INVALID", false);
}

#[test]
fn maps_manifest_errors() {
    let (digest, repository) = (digest(), repository());
    let (reference, revision) = (domain::Reference::Digest(digest), Revision(7));
    let unknown = || repository.clone();
    check(manifest::GetError::UnknownRepository { repository: unknown(), revision }, 404, "NAME_UNKNOWN", false);
    let not_there = manifest::GetError::Unknown { repository: unknown(), reference: reference.clone(), revision };
    check(not_there, 404, "MANIFEST_UNKNOWN", false);
    check(manifest::GetError::Read(ReadFault::Unavailable(partitioned())), 503, "UNAVAILABLE", true);
    check(manifest::PutError::Digest { expected: digest, actual: digest }, 400, "DIGEST_INVALID", false);
    check(manifest::PutError::Size { digest, stated: 1, held: 2 }, 400, "MANIFEST_INVALID", false);
    check(manifest::PutError::Precondition { current: None }, 412, "DENIED", false);
    let (tag, prefix) = ("v1".to_owned(), "team".to_owned());
    check(manifest::PutError::Immutable { tag: tag.clone(), prefix: prefix.clone() }, 403, "DENIED", false);
    check(manifest::PutError::TooManyTags { allowed: 4_096 }, 403, "DENIED", false);
    let missing =
        || manifest::MissingReplicas { missing: 1, have: 1, need: 2, is_within_region: false, causes: String::new() };
    let short = || manifest::PutError::NotDurable(missing());
    check(short(), 503, "UNAVAILABLE", true);
    check(manifest::PutError::Replicating(missing()), 429, "TOOMANYREQUESTS", true);
    let response = ApiError::from(short()).into_response();
    let times: Vec<&[u8]> = response.headers().get_all(header::RETRY_AFTER).iter().map(HeaderValue::as_bytes).collect();
    assert_eq!(times, [b"5"], "exactly one Retry-After, with the replication delay");
    check(manifest::PutError::Write(WriteFault::OutcomeUnknown), 504, "UNKNOWN", false);
    check(manifest::PutError::Read(ReadFault::Unavailable(partitioned())), 503, "UNAVAILABLE", true);
    check(manifest::DeleteError::UnknownRepository { repository: unknown() }, 404, "NAME_UNKNOWN", false);
    check(manifest::DeleteError::Unknown { repository: unknown(), reference }, 404, "MANIFEST_UNKNOWN", false);
    check(manifest::DeleteError::Immutable { tag, prefix }, 403, "DENIED", false);
    check(manifest::DeleteError::Precondition { current: digest }, 412, "DENIED", false);
    check(manifest::DeleteError::Write(WriteFault::Busy), 429, "TOOMANYREQUESTS", true);
}

#[test]
fn maps_manifest_parse_errors() {
    use domain::manifest::Error;
    let text = String::new;
    check(manifest::PutError::Invalid(Error::TooLarge { given: 5 }), 413, "MANIFEST_INVALID", false);
    for error in [
        Error::NoType,
        Error::UnsupportedType { given: text() },
        Error::TypeMismatch { header: text(), body: text() },
        Error::Json { detail: text() },
        Error::Schema1,
        Error::SchemaVersion { given: text() },
        Error::MissingField { media_type: "m", field: "f" },
        Error::Ambiguous { media_type: "m", field: "f" },
        Error::TooManyChildren,
        Error::Digest(domain::digest::Error::Malformed { text: text() }),
    ] {
        check(error, 400, "MANIFEST_INVALID", false);
    }
}

#[test]
fn maps_listing_errors() {
    check(
        listing::Error::UnknownRepository { repository: repository(), revision: Revision(7) },
        404,
        "NAME_UNKNOWN",
        false,
    );
    check(listing::Error::Read(ReadFault::Unavailable(partitioned())), 503, "UNAVAILABLE", true);
    check(cache::Error::Read(ReadFault::Unavailable(partitioned())), 503, "UNAVAILABLE", true);
}

#[test]
fn not_found_includes_revision() {
    let (digest, repository, revision) = (digest(), repository(), Revision(7));
    let reference = domain::Reference::Digest(digest);
    let failures: [ApiError; 4] = [
        blob::ReadError::Unknown { digest, repository: repository.clone(), revision }.into(),
        manifest::GetError::UnknownRepository { repository: repository.clone(), revision }.into(),
        manifest::GetError::Unknown { repository: repository.clone(), reference, revision }.into(),
        listing::Error::UnknownRepository { repository, revision }.into(),
    ];
    for failure in failures {
        let response = failure.into_response();
        assert_eq!(response.headers().get(header_names::REVISION).map(HeaderValue::as_bytes), Some(b"7".as_slice()));
    }
}

async fn body(failure: ApiError) -> Value {
    let bytes = axum::body::to_bytes(failure.into_response().into_body(), 1 << 20).await.expect("read body");
    serde_json::from_slice(&bytes).expect("json")
}

#[tokio::test]
async fn lists_every_missing_digest() {
    let digests = vec![Digest::Sha256([1; 32]), Digest::Sha512([2; 64])];
    let error = manifest::PutError::Missing { repository: repository(), digests: digests.clone() };
    check(error.clone(), 400, "MANIFEST_BLOB_UNKNOWN", false);
    let body = body(error.into()).await;
    let listed: Vec<&str> = body["errors"]
        .as_array()
        .expect("errors array")
        .iter()
        .filter_map(|e| e["detail"]["digest"].as_str())
        .collect();
    assert_eq!(listed, digests.iter().map(Digest::to_string).collect::<Vec<_>>());
    assert!(
        body["errors"].as_array().expect("errors array").iter().all(|entry| entry["code"] == "MANIFEST_BLOB_UNKNOWN")
    );
}

#[tokio::test]
async fn partition_error_includes_advice() {
    let body = body(WriteFault::Unavailable(partitioned()).into()).await;
    let message = body["errors"][0]["message"].as_str().unwrap_or_default().to_owned();
    let expected = "tokyo is cut off from the other regions and cannot accept a push or delete now; pulls work; \
                    retry, or use another region (no leader)";
    assert_eq!(message, expected);
}

#[test]
fn wrong_method_sets_allow_header() {
    let failure = ApiError::wrong_method(&Method::PATCH, &[Method::GET, Method::HEAD]);
    assert_eq!(shape(&failure), (405, "UNSUPPORTED".to_owned(), false));
    assert_eq!(
        failure.into_response().headers().get(header::ALLOW).map(HeaderValue::as_bytes),
        Some(b"GET, HEAD".as_slice())
    );
}

fn shape(error: &ApiError) -> (u16, String, bool) {
    (error.status.as_u16(), error.code.to_string(), error.headers.iter().any(|(name, _)| name == header::RETRY_AFTER))
}
