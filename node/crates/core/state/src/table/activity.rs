//! The index of audit records by namespace (format level 14 and later).

use domain::Revision;
use domain::audit::Record;

use super::space::{KeyBuilder, Space};
use crate::rows::Policy;

/// A record is listed under this many leading components of its subject. A deeper namespace shares the list of its
/// ancestor. Part of format level 14.
const DEPTH_MAX: usize = 3;

/// The repository or prefix that a record is about. `None` if it concerns no namespace. Part of format level 14.
pub(crate) fn subject(record: &Record) -> Option<&str> {
    let target = record.target.as_str();
    let subject = match record.action.split('.').next()? {
        "manifest" | "tag" | "blob" | "image" | "repository" | "trash" | "retention" | "gate" => {
            target.split([':', '@']).next()?
        }
        "block" => target.split_once('@')?.0,
        "scan" if !record.action.starts_with("scan.database") => target.split('@').next()?,
        "grant" | "policy" | "team" | "description" | "issuer" | "namespace" => target,
        // An operators' webhook can be named like a team's.
        "webhook" if record.details.iter().all(|(name, _)| name != "owner") => return None,
        "robot" | "group" | "webhook" => target.rsplit_once('/')?.0,
        _ => return None,
    };
    Some(subject).filter(|subject| !matches!(*subject, "" | "*"))
}

/// The prefixes under which the records of a subject are listed, longest first.
pub(crate) fn listed_prefixes(subject: &str) -> impl Iterator<Item = &str> {
    Policy::prefixes(subject).filter(|prefix| !prefix.is_empty() && prefix.split('/').count() <= DEPTH_MAX)
}

pub(crate) fn list_prefix(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Activity).raw(prefix.as_bytes()).raw(&[0]).build()
}

pub(crate) fn activity_key(prefix: &str, revision: Revision) -> Vec<u8> {
    KeyBuilder::new(Space::Activity).raw(prefix.as_bytes()).raw(&[0]).u64(revision.0).build()
}

/// Every key that lists the record.
pub(crate) fn keys_of(record: &Record) -> Vec<Vec<u8>> {
    let prefixes = subject(record).into_iter().flat_map(listed_prefixes);
    prefixes.map(|prefix| activity_key(prefix, record.revision)).collect()
}
