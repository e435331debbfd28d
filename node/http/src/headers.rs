//! Parses and writes the headers for read consistency and conditional requests.

use std::fmt::Write as _;

use axum::body::Body;
use bytes::Bytes;
use domain::limits::REVISIONS_AHEAD_MAX;
use domain::{Digest, RegionName, Revision, entity_tag};
use futures_util::stream;
use http::response::Builder;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use registry::{AsOf, Condition, Consistency, ReadOptions, Revisions};

use super::error::{ApiError, HttpResult};
use super::header_names::{CONSISTENCY, DIGEST, MIN_REVISION, REVISION};

/// Length of the ETag of a sha256 digest.
const ETAG_BYTES: usize = 73;
/// Enough for the headers of a blob or manifest response, including those that the outer layers add.
const HEADER_CAPACITY: usize = 16;

/// Parses `Longshore-Consistency` and `Longshore-Min-Revision`.
pub(super) fn read_options(headers: &HeaderMap) -> Result<ReadOptions, ApiError> {
    let bad = |message: &str| ApiError::unsupported(message);
    let consistency = match headers.get(CONSISTENCY).map(|value| value.as_bytes()) {
        None => None,
        Some(b"strict") => Some(Consistency::Strict),
        Some(b"local") => Some(Consistency::Local),
        Some(_) => return Err(bad("Longshore-Consistency must be strict or local")),
    };
    let parse = |value: &HeaderValue| value.to_str().ok()?.trim().parse().ok().map(Revision);
    let invalid = || bad("Longshore-Min-Revision must be a revision number");
    let min_revision = headers.get(MIN_REVISION).map(|value| parse(value).ok_or_else(invalid)).transpose()?;
    Ok(ReadOptions { consistency, min_revision, after: None })
}

/// Whether the requested revision is not applied here yet. Rejects a revision that no region can have reached.
pub(super) fn is_ahead(min_revision: Revision, revisions: &Revisions) -> Result<bool, ApiError> {
    // Without quorum this node cannot know how far the cluster has advanced.
    let plausible_max = revisions.committed.0.saturating_add(REVISIONS_AHEAD_MAX);
    if revisions.is_current && min_revision.0 > plausible_max {
        let message =
            format!("Longshore-Min-Revision is {min_revision}, but the latest revision is {}", revisions.committed);
        return Err(ApiError::unsupported(message));
    }
    Ok(min_revision > revisions.applied)
}

pub(super) fn etag(digest: &Digest) -> String {
    let mut tag = String::with_capacity(ETAG_BYTES);
    let _infallible = write!(tag, "\"{digest}\"");
    tag
}

/// Starts a response with the digest and ETag headers for a tag from [`etag`], and reserves capacity for the other
/// headers.
pub(super) fn response_with_etag(tag: &str) -> Builder {
    let mut response = Response::builder();
    if let Some(headers) = response.headers_mut() {
        headers.reserve(HEADER_CAPACITY);
    }
    response.header(DIGEST, tag.trim_matches('"')).header(header::ETAG, tag)
}

/// Adds the revision that the response reflects, and a `Warning` if it may be stale.
pub(super) fn with_as_of(response: Builder, as_of: AsOf, region: &RegionName) -> Builder {
    let response = response.header(REVISION, as_of.revision.0);
    if as_of.stale {
        let warning = format!("299 - \"stale: {region} cannot confirm with a quorum that this response is current\"");
        response.header(header::WARNING, warning)
    } else {
        response
    }
}

/// Builds the response. This fails only if a header value came from unvalidated text.
pub(super) fn finish(response: Builder, body: Body) -> HttpResult {
    response.body(body).map_err(|error| ApiError::internal(&error))
}

/// HTTP 304. The body has an unknown length, because an empty body would get `Content-Length: 0`, which is not the
/// length of the cached content. Source: RFC 9110 §8.6.
pub(super) fn not_modified(response: Builder) -> HttpResult {
    let nothing = stream::empty::<Result<Bytes, !>>();
    finish(response.status(StatusCode::NOT_MODIFIED), Body::from_stream(nothing))
}

/// The entity tags in all lines of a header, or `None` if it is absent.
fn entity_tags<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<Vec<&'h str>> {
    let mut lines = headers.get_all(name).iter().peekable();
    lines.peek()?;
    let texts = lines.filter_map(|line| line.to_str().ok());
    Some(texts.flat_map(entity_tag::split_list).collect())
}

/// Whether `If-None-Match` matches the quoted `tag`, using weak comparison. Source: RFC 9110 §13.1.2.
pub(super) fn if_none_match(headers: &HeaderMap, tag: &str) -> bool {
    let same = |text: &str| text == "*" || entity_tag::strip_weak_prefix(text) == tag;
    entity_tags(headers, &header::IF_NONE_MATCH).is_some_and(|tags| tags.into_iter().any(same))
}

/// Parses `If-Match`. It uses strong comparison, so a weak entity tag matches nothing. Source: RFC 9110 §13.1.1.
fn parse_if_match(headers: &HeaderMap) -> Option<Condition> {
    let tags = entity_tags(headers, &header::IF_MATCH)?;
    if tags.contains(&"*") {
        return Some(Condition::Present);
    }
    let strong = tags.into_iter().filter(|tag| entity_tag::strip_weak_prefix(tag) == *tag);
    Some(Condition::Matches(digests(strong)))
}

/// Parses `If-None-Match` for a write, using weak comparison.
fn parse_if_none_match(headers: &HeaderMap) -> Option<Condition> {
    let tags = entity_tags(headers, &header::IF_NONE_MATCH)?;
    if tags.contains(&"*") {
        return Some(Condition::Absent);
    }
    Some(Condition::Differs(digests(tags)))
}

/// Parses entity tags as digests. Other tags are dropped, because they can never match.
fn digests<'h>(tags: impl IntoIterator<Item = &'h str>) -> Vec<Digest> {
    tags.into_iter().filter_map(|tag| Digest::parse(entity_tag::opaque_value(tag)).ok()).collect()
}

/// The precondition of a write.
pub(super) fn condition(headers: &HeaderMap) -> Result<Option<Condition>, ApiError> {
    match (parse_if_match(headers), parse_if_none_match(headers)) {
        (Some(_), Some(_)) => Err(ApiError::unsupported("If-Match and If-None-Match cannot be combined")),
        (matches, differs) => Ok(matches.or(differs)),
    }
}

/// Fails a read with 412 if `If-Match` does not match. Source: RFC 9110 §13.1.1.
pub(super) fn if_match(headers: &HeaderMap, current: &Digest) -> Result<(), ApiError> {
    match parse_if_match(headers) {
        Some(condition) if !condition.holds(current) => {
            let message = format!("precondition failed: the current digest is `{current}`");
            Err(ApiError::precondition(message, Some(*current)))
        }
        Some(_) | None => Ok(()),
    }
}

/// Clients choose the bytes and the media type of what they push, and the console shares this origin. A browser must
/// therefore download stored content, and never render or run it.
pub(super) fn forbid_rendering(headers: &mut HeaderMap) {
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, const { HeaderValue::from_static("nosniff") });
    headers.insert(header::CONTENT_SECURITY_POLICY, const { HeaderValue::from_static("sandbox; default-src 'none'") });
    if headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind != "application/json") {
        headers.insert(header::CONTENT_DISPOSITION, const { HeaderValue::from_static("attachment") });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(HeaderName, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.clone(), value.parse().expect("valid header value"))).collect()
    }

    #[test]
    fn if_none_match_spans_header_lines() {
        let none = |values: &[&str]| {
            let mut map = HeaderMap::new();
            for value in values {
                map.append(header::IF_NONE_MATCH, value.parse().expect("valid header value"));
            }
            if_none_match(&map, "\"d\"")
        };
        assert!(
            none(&["\"d\""])
                && none(&["*"])
                && none(&["W/\"d\""])
                && none(&["\"x\", \"d\""])
                && none(&["\"x\"", "\"d\""])
        );
        assert!(!none(&[]) && !none(&["\"x\""]) && !none(&["d"]) && !none(&["\"a,*,b\""]));
    }

    #[test]
    fn parses_write_preconditions() {
        let (a, b) = (Digest::Sha256([0xaa; 32]), Digest::Sha512([0xbb; 64]));
        let read = |name: HeaderName, lines: &[String]| {
            let mut map = HeaderMap::new();
            for line in lines {
                map.append(name.clone(), line.parse().expect("valid header value"));
            }
            condition(&map).expect("only one header is set").expect("condition is present")
        };
        let matches = |lines: &[String]| read(header::IF_MATCH, lines);
        let differs = |lines: &[String]| read(header::IF_NONE_MATCH, lines);
        assert_eq!(condition(&HeaderMap::new()).ok(), Some(None));
        assert_eq!((matches(&["*".to_owned()]), differs(&["*".to_owned()])), (Condition::Present, Condition::Absent));
        let lists = [vec![format!("\"{a}\", {b}")], vec![format!("\"{a}\""), format!("\"none\",\"{b}\"")]];
        for lines in lists {
            assert_eq!(matches(&lines), Condition::Matches(vec![a, b]));
            assert_eq!(differs(&lines), Condition::Differs(vec![a, b]));
        }
        assert_eq!(matches(&[format!("\"{a}\""), "*".to_owned()]), Condition::Present);
        // Only weak comparison accepts a weak entity tag.
        let weak = [format!("W/\"{a}\"")];
        assert_eq!((matches(&weak), differs(&weak)), (Condition::Matches(vec![]), Condition::Differs(vec![a])));
        let both = headers(&[(header::IF_MATCH, "*"), (header::IF_NONE_MATCH, "*")]);
        assert!(condition(&both).is_err());
    }

    #[test]
    fn if_match_mismatch_fails_read() {
        let (current, other) = (Digest::Sha256([0xaa; 32]), Digest::Sha256([0xbb; 32]));
        let read = |text: String| if_match(&headers(&[(header::IF_MATCH, &text)]), &current).is_ok();
        assert!(if_match(&HeaderMap::new(), &current).is_ok());
        assert!(read("*".to_owned()) && read(format!("\"{other}\", \"{current}\"")));
        assert!(!read(format!("\"{other}\"")) && !read(format!("W/\"{current}\"")) && !read(String::new()));
    }

    #[test]
    fn parses_consistency_headers() {
        let read = |pairs: &[(HeaderName, &str)]| read_options(&headers(pairs));
        assert_eq!(read(&[]).ok(), Some(ReadOptions::default()));
        let both = read(&[(CONSISTENCY, "local"), (MIN_REVISION, "7")]).ok();
        assert_eq!(
            both,
            Some(ReadOptions { consistency: Some(Consistency::Local), min_revision: Some(Revision(7)), after: None })
        );
        assert!(read(&[(CONSISTENCY, "eventual")]).is_err() && read(&[(MIN_REVISION, "-1")]).is_err());
    }

    #[test]
    fn implausible_min_revision_is_rejected() {
        let ahead = |min_revision, is_current| {
            let revisions = Revisions { applied: Revision(5), committed: Revision(7), is_current };
            is_ahead(Revision(min_revision), &revisions).ok()
        };
        assert_eq!([ahead(5, true), ahead(6, true), ahead(1_000_007, true)], [Some(false), Some(true), Some(true)]);
        assert_eq!([ahead(1_000_008, true), ahead(u64::MAX, true)], [None, None]);
        assert_eq!(ahead(u64::MAX, false), Some(true), "a partitioned region may be far behind");
    }

    #[test]
    fn stale_response_has_warning() {
        let region = RegionName::parse("tokyo").expect("valid");
        let respond = |stale| {
            let as_of = AsOf { revision: Revision(9), stale };
            finish(with_as_of(Response::builder(), as_of, &region), Body::empty()).expect("valid response")
        };
        assert_eq!(respond(false).headers().get(REVISION).map(|value| value.as_bytes()), Some(b"9".as_slice()));
        assert!(!respond(false).headers().contains_key(header::WARNING));
        let stale = respond(true);
        let warning = stale.headers().get(header::WARNING).and_then(|value| value.to_str().ok()).unwrap_or_default();
        assert!(warning.starts_with("299 - \"stale: tokyo "), "{warning}");
    }
}
