//! Decodes log entries from the first release (cc11a46). Two of its commands used field numbers that now mean something
//! else.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use proto::log::{self, proposal::Command as Kind};

use super::{Error, command};
use crate::command::{LegacyInput, Proposal};

/// First byte of a migrated entry. No protobuf message starts with it, so such an entry can never be proposed.
const MARK: u8 = 0;

/// A proposal, with only the commands whose encoding changed.
#[derive(Message)]
struct Envelope {
    #[prost(bytes = "bytes", tag = "1")]
    request: Bytes,
    #[prost(uint64, tag = "2")]
    as_of: u64,
    #[prost(uint64, tag = "3")]
    wall_ms: u64,
    #[prost(string, tag = "4")]
    actor: String,
    #[prost(uint32, tag = "5")]
    region: u32,
    #[prost(message, tag = "26")]
    put: Option<PutManifest>,
    #[prost(message, tag = "29")]
    collect: Option<Collect>,
}

#[derive(Message)]
struct PutManifest {
    #[prost(string, tag = "1")]
    repository: String,
    #[prost(bytes = "bytes", tag = "2")]
    digest: Bytes,
    #[prost(string, tag = "3")]
    media_type: String,
    #[prost(bytes = "bytes", tag = "4")]
    body: Bytes,
    #[prost(message, repeated, tag = "5")]
    children: Vec<log::ManifestChild>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    subject: Option<Bytes>,
    #[prost(string, optional, tag = "7")]
    artifact_type: Option<String>,
    #[prost(btree_map = "string, string", tag = "8")]
    annotations: BTreeMap<String, String>,
    #[prost(string, repeated, tag = "9")]
    tags: Vec<String>,
    #[prost(message, tag = "10")]
    precondition: Option<log::Precondition>,
}

#[derive(Message)]
struct Collect {
    #[prost(uint64, tag = "1")]
    grace_ms: u64,
    #[prost(message, repeated, tag = "2")]
    links: Vec<log::NamedDigest>,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    blobs: Vec<Bytes>,
}

/// Marks a proposal that cc11a46 wrote, so that every node applies it by that release's rules.
pub fn mark_legacy(proposal: &[u8]) -> Bytes {
    [&[MARK], proposal].concat().into()
}

/// Decodes a log entry: a proposal of this release, or one that [`mark_legacy`] marked.
pub fn decode_entry(bytes: Bytes) -> Result<(Proposal, Option<LegacyInput>), Error> {
    if bytes.first() != Some(&MARK) {
        return Ok((super::decode_proposal(bytes)?, None));
    }
    let (message, input) =
        translate(bytes.slice(1..)).map_err(|error| Error::Malformed { detail: error.to_string() })?;
    Ok((command::read_proposal(message)?, Some(input)))
}

fn translate(bytes: Bytes) -> Result<(log::Proposal, LegacyInput), prost::DecodeError> {
    let Envelope { request, as_of, wall_ms, actor, region, put, collect } = Envelope::decode(bytes.clone())?;
    let mut input = LegacyInput::default();
    let command = if let Some(put) = put {
        input.annotations = annotations_json(&put.annotations);
        Some(Kind::PutManifest(log::PutManifest {
            repository: put.repository,
            digest: put.digest,
            media_type: put.media_type,
            body: put.body,
            children: put.children,
            subject: put.subject.map(|digest| log::Subject { digest, size: 0 }),
            artifact_type: put.artifact_type,
            annotations: None,
            tags: put.tags,
            precondition: put.precondition,
        }))
    } else if let Some(Collect { grace_ms, links, blobs }) = collect {
        input.grace_ms = grace_ms;
        Some(Kind::Collect(log::Collect { links, blobs }))
    } else {
        log::Proposal::decode(bytes)?.command.map(|kind| match kind {
            Kind::Genesis(genesis) => Kind::Genesis(log::Genesis { format_level: 1, ..genesis }),
            Kind::MintNode(admission) => {
                Kind::MintNode(log::MintNode { format_level_max: 1, birth: Bytes::from_static(&[0; 16]), ..admission })
            }
            unchanged => unchanged,
        })
    };
    Ok((log::Proposal { request, as_of, wall_ms, actor, region, command, ..Default::default() }, input))
}

/// cc11a46 stored annotations as pairs. A referrer row holds them as a JSON object.
pub(crate) fn annotations_json(pairs: &BTreeMap<String, String>) -> Option<String> {
    (!pairs.is_empty()).then(|| serde_json::to_string(pairs).expect("a map of strings is valid JSON"))
}
