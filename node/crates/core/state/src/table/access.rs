//! Row encodings for principals, grants, rate limits and the token signing key.

use std::collections::BTreeSet;

use domain::Revision;
use domain::rate_limit::{Rate, RateLimit};

use crate::codec::{DecodeError, Reader, Row, Writer, impl_row};
use crate::rows::{Actions, Grant, Principal};

/// A principal without its name, which is in the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PrincipalRow {
    pub(crate) credential: String,
    pub(crate) groups: BTreeSet<String>,
    pub(crate) expires_ms: Option<u64>,
    pub(crate) generation: Revision,
    pub(crate) actor: String,
}

impl PrincipalRow {
    pub(crate) fn into_principal(self, name: &str) -> Principal {
        let PrincipalRow { credential, groups, expires_ms, generation, actor } = self;
        Principal { name: name.to_owned(), credential, groups, expires_ms, generation, actor, ..Principal::default() }
    }
}

impl Row for PrincipalRow {
    fn write(&self, writer: &mut Writer) {
        let PrincipalRow { credential, groups, expires_ms, generation, actor } = self;
        writer.str(credential);
        writer.list(&groups.iter().collect::<Vec<_>>(), |writer, group| writer.str(group));
        writer.option(*expires_ms, Writer::u64);
        writer.u64(generation.0);
        writer.str(actor);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(PrincipalRow {
            credential: reader.string()?,
            groups: reader.list(Reader::string)?.into_iter().collect(),
            expires_ms: reader.option(Reader::u64)?,
            generation: reader.revision()?,
            actor: reader.string()?,
        })
    }
}

/// A secret sealed with the cluster key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SealedSecret(pub(crate) Vec<u8>);

impl_row!(SealedSecret(_));

impl Row for Grant {
    fn write(&self, writer: &mut Writer) {
        let Grant { actions: Actions { pull, push, delete, admin, scan, bypass, report }, tags } = self;
        let highest_first = [report, bypass, scan, admin, delete, push, pull];
        writer.u8(highest_first.into_iter().fold(0, |bits, is_set| bits << 1 | u8::from(*is_set)));
        writer.list(tags, |writer, tag| writer.str(tag));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let bits = reader.u8()?;
        if bits > 127 {
            return Err(DecodeError("unknown action bits"));
        }
        let has = |bit: u8| bits & bit != 0;
        let actions = Actions {
            pull: has(1),
            push: has(2),
            delete: has(4),
            admin: has(8),
            scan: has(16),
            bypass: has(32),
            report: has(64),
        };
        Ok(Grant { actions, tags: reader.list(Reader::string)? })
    }
}

/// The user who made a grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GrantAuthor(pub(crate) String);

impl_row!(GrantAuthor(_));

impl_row!(Rate { per_hour });
impl_row!(RateLimit { requests, burst, manifest_pushes, bandwidth, is_observed });
