//! Converts quotas and retention to and from protobuf.

use domain::{Revision, Tag};
use proto::log;

use super::Error;
use super::fields::{digests, read_digests, read_repository, read_tag};
use crate::command::ExpireRequest;
use crate::rows::{ExpiryRule, Quota, Retention};

pub(super) fn quota(value: &Quota) -> log::Quota {
    let Quota { bytes, manifests, tags, repositories } = *value;
    log::Quota { bytes, manifests, tags, repositories }
}

pub(super) fn read_quota(message: log::Quota) -> Quota {
    let log::Quota { bytes, manifests, tags, repositories } = message;
    Quota { bytes, manifests, tags, repositories }
}

pub(super) fn retention(value: &Retention) -> log::Retention {
    let Retention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes } = value.clone();
    log::Retention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes }
}

pub(super) fn read_retention(message: log::Retention) -> Retention {
    let log::Retention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes } = message;
    Retention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes }
}

pub(super) fn expiry_rules(rules: Vec<ExpiryRule>) -> Vec<log::ExpiryRule> {
    rules.into_iter().map(|ExpiryRule { pattern, age_ms }| log::ExpiryRule { pattern, age_ms }).collect()
}

pub(super) fn read_expiry_rules(messages: Vec<log::ExpiryRule>) -> Vec<ExpiryRule> {
    messages.into_iter().map(|log::ExpiryRule { pattern, age_ms }| ExpiryRule { pattern, age_ms }).collect()
}

pub(super) fn expire(value: &ExpireRequest) -> log::Expire {
    let ExpireRequest { repository, newest, tags, untagged } = value;
    let convert_tag = |(tag, revision): &(Tag, Revision)| log::TagAt { tag: tag.to_string(), revision: revision.0 };
    log::Expire {
        repository: repository.to_string(),
        newest: newest.iter().map(Tag::to_string).collect(),
        tags: tags.iter().map(convert_tag).collect(),
        untagged: digests(untagged),
    }
}

pub(super) fn read_expire(message: log::Expire) -> Result<ExpireRequest, Error> {
    let log::Expire { repository, newest, tags, untagged } = message;
    let convert_tag = |log::TagAt { tag, revision }: &log::TagAt| Ok((read_tag(tag)?, Revision(*revision)));
    Ok(ExpireRequest {
        repository: read_repository(&repository)?,
        newest: newest.iter().map(|tag| read_tag(tag)).collect::<Result<_, Error>>()?,
        tags: tags.iter().map(convert_tag).collect::<Result<_, Error>>()?,
        untagged: read_digests(&untagged)?,
    })
}
