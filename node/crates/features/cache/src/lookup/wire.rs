//! Converts queries and answers to and from their gRPC messages. The readers return `None` for a malformed message.

use std::time::Duration;

use domain::{Digest, Reference, RepositoryName, Revision, Tag};
use proto::cache::lookup_reply::Found as WireFound;
use proto::cache::lookup_request::Query as WireQuery;
use proto::cache::{
    LookupFailure, LookupManifest, LookupReferrer, LookupReferrers, LookupReply, LookupRequest, LookupTags,
};
use runtime::clock::Instant;
use state::rows::Referrer;

use crate::answer::{Answer, Content, Found, Mode, Query};
use crate::health::{Failure, FailureKind};
use crate::source::Source;

pub(super) fn request(source: &Source, query: &Query, mode: Mode) -> LookupRequest {
    LookupRequest {
        repository: source.repository.to_string(),
        settings_revision: source.remote.changed.0,
        refresh: mode != Mode::Cached,
        warm: mode == Mode::Warm,
        saved: false,
        query: Some(match query {
            Query::Manifest(reference) => WireQuery::Manifest(reference.to_string()),
            Query::Body(digest) => WireQuery::Body(digest.to_string()),
            Query::Tags => WireQuery::Tags(true),
            Query::Referrers(subject) => WireQuery::Referrers(subject.to_string()),
        }),
    }
}

pub(super) fn read_request(request: LookupRequest) -> Option<(RepositoryName, Query, Mode)> {
    let query = match request.query? {
        WireQuery::Manifest(reference) => Query::Manifest(Reference::parse(&reference).ok()?),
        WireQuery::Body(digest) => Query::Body(Digest::parse(&digest).ok()?),
        WireQuery::Tags(_) => Query::Tags,
        WireQuery::Referrers(subject) => Query::Referrers(Digest::parse(&subject).ok()?),
    };
    let mode = match (request.warm, request.refresh) {
        (true, _) => Mode::Warm,
        (false, true) => Mode::Refresh,
        (false, false) => Mode::Cached,
    };
    Some((RepositoryName::parse(&request.repository).ok()?, query, mode))
}

pub(super) fn reply(answer: Answer, now: Instant) -> LookupReply {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let referrer = |row: &Referrer| {
        let Referrer { digest, media_type, size, artifact_type, annotations } = row.clone();
        LookupReferrer { digest: digest.to_string(), media_type, size, artifact_type, annotations }
    };
    let found = match answer.found {
        Found::Unknown | Found::Missing => None,
        Found::Stored(digest) => {
            Some(WireFound::Manifest(LookupManifest { digest: digest.to_string(), ..LookupManifest::default() }))
        }
        Found::Unstored(Content { digest, media_type, body }) => {
            Some(WireFound::Manifest(LookupManifest { digest: digest.to_string(), media_type, body }))
        }
        Found::Tags(tags) => Some(WireFound::Tags(LookupTags { tags: tags.iter().map(Tag::to_string).collect() })),
        Found::Referrers(rows) => {
            Some(WireFound::Referrers(LookupReferrers { referrers: rows.iter().map(referrer).collect() }))
        }
    };
    let failure = answer.failure.map(|failure| LookupFailure {
        message: failure.message,
        rate_limited: failure.kind == FailureKind::RateLimited,
        unreachable: failure.kind == FailureKind::Unreachable,
        permanent: failure.kind == FailureKind::Permanent,
        refused: failure.is_refusal,
        retry_after_ms: failure.retry_after.map(millis),
    });
    let valid_ms = millis(answer.expires.saturating_duration_since(now));
    LookupReply { valid_ms, found, failure, revision: answer.revision.0 }
}

/// The lifetime counts from when the request was `sent`, so that it ends no later than on the coordinator.
pub(super) fn read_reply(reply: LookupReply, sent: Instant) -> Option<Answer> {
    let referrer = |LookupReferrer { digest, media_type, size, artifact_type, annotations }| {
        Some(Referrer { digest: Digest::parse(&digest).ok()?, media_type, size, artifact_type, annotations })
    };
    let found = match reply.found {
        None if reply.failure.is_some() => Found::Unknown,
        None => Found::Missing,
        Some(WireFound::Manifest(LookupManifest { digest, media_type, body })) => {
            let digest = Digest::parse(&digest).ok()?;
            if body.is_empty() { Found::Stored(digest) } else { Found::Unstored(Content { digest, media_type, body }) }
        }
        Some(WireFound::Tags(list)) => {
            Found::Tags(list.tags.iter().map(|tag| Tag::parse(tag).ok()).collect::<Option<_>>()?)
        }
        Some(WireFound::Referrers(list)) => {
            Found::Referrers(list.referrers.into_iter().map(referrer).collect::<Option<_>>()?)
        }
    };
    let failure = reply.failure.map(|failure| Failure {
        kind: match (failure.rate_limited, failure.unreachable) {
            (true, _) => FailureKind::RateLimited,
            (false, true) => FailureKind::Unreachable,
            (false, false) if failure.permanent => FailureKind::Permanent,
            (false, false) => FailureKind::Failed,
        },
        message: failure.message,
        is_refusal: failure.refused,
        retry_after: failure.retry_after_ms.map(Duration::from_millis),
    });
    let expires = sent.checked_add(Duration::from_millis(reply.valid_ms))?;
    Some(Answer { found, failure, revision: Revision(reply.revision), expires })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn answers_survive_the_wire(text in "[a-z]{1,9}", hash: [u8; 32], number: u32, has_failed: bool) {
            let (digest, now) = (Digest::Sha256(hash), runtime::clock::now());
            let (size, media_type) = (u64::from(number), text.clone());
            let referrer = Referrer { digest, media_type, size, artifact_type: None, annotations: Some("{}".into()) };
            for found in [
                if has_failed { Found::Unknown } else { Found::Missing },
                Found::Stored(digest),
                Found::Unstored(Content { digest, media_type: text.clone(), body: text.clone().into() }),
                Found::Tags([Tag::parse(&text).unwrap()].into()),
                Found::Referrers([referrer].into()),
            ] {
                let kind = if hash[0] < 128 { FailureKind::RateLimited } else { FailureKind::Permanent };
                let failure = has_failed.then(|| Failure { is_refusal: hash[1] < 128, ..Failure::new(kind, &text) });
                let expires = now + Duration::from_millis(size);
                let answer = Answer { found, failure, revision: Revision(size), expires };
                prop_assert_eq!(read_reply(reply(answer.clone(), now), now), Some(answer));
            }
        }
    }
}
