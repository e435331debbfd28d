//! The events of a history: requests and their outcomes. The fault harness saves them as JSON, so serialized names must
//! not change.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::name::Name;

/// One request with its timing and outcome.
///
/// All clients take their timestamps from the same monotonic clock.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Event {
    pub client: usize,
    /// Index of the region that received the request.
    #[serde(rename = "door")]
    pub region_index: usize,
    /// Taken before the request was sent.
    pub start: u64,
    /// Taken after the response was read.
    pub end: u64,
    /// Id of the responding node, or 0 if unknown.
    pub node: u64,
    pub request: Request,
    pub outcome: Outcome,
}

/// A registry operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// The last step of an upload.
    PushBlob {
        repository: Name,
        digest: Name,
    },
    /// `POST ?mount=`
    MountBlob {
        /// The destination repository.
        repository: Name,
        /// The source repository, or `None` to mount from any.
        from: Option<Name>,
        digest: Name,
    },
    /// `DELETE` of a blob.
    DeleteBlob {
        repository: Name,
        digest: Name,
    },
    /// `PUT` of a manifest.
    PutManifest(Put),
    /// `DELETE` of a manifest by digest.
    DeleteManifest {
        repository: Name,
        digest: Name,
    },
    /// `DELETE` of a tag.
    DeleteTag {
        repository: Name,
        tag: Name,
    },
    Read(Read),
}

/// A manifest `PUT`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    pub repository: Name,
    pub digest: Name,
    /// The tags to set, from the path or from `?tag=`.
    pub tags: Vec<Name>,
    pub condition: Condition,
}

/// A precondition of a put.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// Unconditional.
    Always,
    /// `If-None-Match: *`
    Absent,
    /// `If-Match: *`
    Present,
    /// `If-Match` with digests.
    Matches(Vec<Name>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    pub repository: Name,
    #[serde(rename = "question")]
    pub target: ReadTarget,
    #[serde(rename = "demand")]
    pub consistency: ReadConsistency,
    /// `Longshore-Min-Revision`
    pub min_revision: Option<u64>,
}

/// The resource that a read requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadTarget {
    /// A manifest by tag.
    Tag(Name),
    /// A manifest by digest.
    Manifest(Name),
    /// A blob's existence. Clients rely on the result to skip an upload.
    HeadBlob(Name),
    /// A blob's bytes.
    GetBlob(Name),
    /// A page of tags.
    Tags {
        /// The page size, or `None` for all tags.
        rows: Option<usize>,
        /// The page starts after this tag.
        last: Option<Name>,
        /// Identifies the paginated listing that this page belongs to.
        walk: u64,
    },
    /// The referrers of a manifest.
    Referrers {
        subject: Name,
        /// An optional filter.
        artifact_type: Option<Name>,
    },
}

/// The `Longshore-Consistency` header of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadConsistency {
    /// No header. The read is linearizable, unless it is a blob `GET`.
    Usual,
    /// `strict`
    Strict,
    /// `local`
    Local,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// A response with a definite result.
    Answered(RecordedResponse),
    /// The request had no effect: it was not sent, or got a 503 or 429.
    Refused,
    /// The request may have taken effect: it got a 504, or the connection broke.
    Unknown,
}

/// The parts of a response that the checker uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedResponse {
    /// HTTP status.
    pub status: u16,
    /// `Longshore-Revision`
    pub revision: Option<u64>,
    /// The response is marked as possibly stale.
    pub is_stale: bool,
    #[serde(rename = "said")]
    pub detail: ResponseDetail,
}

/// The content of a response apart from its status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResponseDetail {
    /// No relevant content, or an error without a body (HEAD).
    Nothing,
    /// An error code.
    Code(Name),
    /// 412: the current digest of the first tag whose precondition failed.
    Current(Option<Name>),
    /// 400: the sorted digests that are missing from the repository.
    Missing(Vec<Name>),
    /// The digest of the returned manifest.
    Digest(Name),
    /// A page of tags.
    Tags {
        /// In order.
        tags: Vec<Name>,
        /// The response has a `Link` to another page.
        more: bool,
    },
    /// Digests of referrers, in order.
    Referrers(Vec<Name>),
}

impl Event {
    pub fn response(&self) -> Option<&RecordedResponse> {
        match &self.outcome {
            Outcome::Answered(response) => Some(response),
            Outcome::Refused | Outcome::Unknown => None,
        }
    }

    /// The revision reported in the response.
    pub fn revision(&self) -> Option<u64> {
        self.response().and_then(|response| response.revision)
    }
}

impl Request {
    pub fn is_read(&self) -> bool {
        matches!(self, Request::Read(_))
    }

    pub fn repository(&self) -> &Name {
        match self {
            Request::PushBlob { repository, .. }
            | Request::MountBlob { repository, .. }
            | Request::DeleteBlob { repository, .. }
            | Request::PutManifest(Put { repository, .. })
            | Request::DeleteManifest { repository, .. }
            | Request::DeleteTag { repository, .. }
            | Request::Read(Read { repository, .. }) => repository,
        }
    }

    /// A label for counters and messages.
    pub fn kind(&self) -> &'static str {
        match self {
            Request::PushBlob { .. } => "push blob",
            Request::MountBlob { from: Some(_), .. } => "mount",
            Request::MountBlob { from: None, .. } => "mount from anywhere",
            Request::DeleteBlob { .. } => "delete blob",
            Request::PutManifest(put) => match put.condition {
                Condition::Always => "put manifest",
                Condition::Absent => "put if absent",
                Condition::Present => "put if present",
                Condition::Matches(_) => "put if match",
            },
            Request::DeleteManifest { .. } => "delete manifest",
            Request::DeleteTag { .. } => "delete tag",
            Request::Read(read) => match read.target {
                ReadTarget::Tag(_) => "read tag",
                ReadTarget::Manifest(_) => "read manifest",
                ReadTarget::HeadBlob(_) => "head blob",
                ReadTarget::GetBlob(_) => "get blob",
                ReadTarget::Tags { .. } => "list tags",
                ReadTarget::Referrers { .. } => "list referrers",
            },
        }
    }
}

/// Abbreviates a digest. Other names are unchanged.
fn short(name: &str) -> &str {
    let end = name.find(':').map_or(name.len(), |colon| (colon + 9).min(name.len()));
    &name[..end]
}

fn list(names: &[Name]) -> String {
    names.iter().map(|name| short(name)).collect::<Vec<_>>().join(" ")
}

/// Formats ` name=value`, or nothing if the request omitted the parameter.
fn parameter(name: &str, value: Option<impl fmt::Display>) -> String {
    value.map(|value| format!(" {name}={value}")).unwrap_or_default()
}

impl fmt::Display for Request {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind();
        match self {
            Request::PushBlob { repository, digest }
            | Request::DeleteBlob { repository, digest }
            | Request::DeleteManifest { repository, digest } => write!(out, "{kind} {repository} {}", short(digest)),
            Request::MountBlob { repository, from, digest } => {
                write!(out, "{kind} {repository} {} from {}", short(digest), from.as_deref().unwrap_or("anywhere"))
            }
            Request::DeleteTag { repository, tag } => write!(out, "{kind} {repository}:{tag}"),
            Request::PutManifest(Put { repository, digest, tags, condition }) => {
                write!(out, "{kind} {repository} {} with tags [{}]", short(digest), list(tags))?;
                if let Condition::Matches(digests) = condition {
                    write!(out, " match [{}]", list(digests))
                } else {
                    Ok(())
                }
            }
            Request::Read(Read { repository, target, consistency, min_revision }) => {
                write!(out, "{kind} {repository} ")?;
                match target {
                    ReadTarget::Tag(name)
                    | ReadTarget::Manifest(name)
                    | ReadTarget::HeadBlob(name)
                    | ReadTarget::GetBlob(name) => write!(out, "{}", short(name))?,
                    ReadTarget::Tags { rows, last, walk } => {
                        write!(
                            out,
                            "(listing {walk}){}{}",
                            parameter("n", rows.as_ref()),
                            parameter("last", last.as_ref())
                        )?;
                    }
                    ReadTarget::Referrers { subject, artifact_type } => {
                        write!(out, "{}{}", short(subject), parameter("type", artifact_type.as_ref()))?;
                    }
                }
                let consistency = match consistency {
                    ReadConsistency::Usual => "",
                    ReadConsistency::Strict => " consistency=strict",
                    ReadConsistency::Local => " consistency=local",
                };
                write!(out, "{consistency}{}", parameter("min-revision", min_revision.as_ref()))
            }
        }
    }
}

impl fmt::Display for ResponseDetail {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ResponseDetail::Nothing => write!(out, "no detail"),
            ResponseDetail::Code(code) => write!(out, "{code}"),
            ResponseDetail::Current(current) => write!(out, "current {}", current.as_deref().map_or("none", short)),
            ResponseDetail::Missing(digests) => write!(out, "missing [{}]", list(digests)),
            ResponseDetail::Digest(digest) => write!(out, "{}", short(digest)),
            ResponseDetail::Tags { tags, more } => {
                write!(out, "[{}]{}", list(tags), if *more { " and more" } else { "" })
            }
            ResponseDetail::Referrers(digests) => write!(out, "[{}]", list(digests)),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Event { client, region_index: _, start, end, node, request, outcome } = self;
        write!(out, "client {client} at node {node}, from {start} to {end}: {request}: ")?;
        match outcome {
            Outcome::Answered(RecordedResponse { status, revision, is_stale, detail }) => {
                let revision = revision.map_or("no revision".to_owned(), |revision| format!("revision {revision}"));
                write!(out, "{status}, {detail}, {revision}{}", if *is_stale { ", stale" } else { "" })
            }
            Outcome::Refused => write!(out, "refused"),
            Outcome::Unknown => write!(out, "unknown"),
        }
    }
}
