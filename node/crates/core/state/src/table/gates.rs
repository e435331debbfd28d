//! Keys, row encodings and reads for signers, gates, overrides and their facts.

use domain::{Digest, RepositoryName, Revision, Severity, Tag};

use super::Error;
use super::identity::named;
use super::read::ReadState;
use super::space::{KeyBuilder, Space};
use crate::codec::{DecodeError, Field, Reader, Row, Writer, impl_row};
use crate::rows::{
    Assessment, Gate, GateOverride, GateRow, LastChange, OpenFindings, Policy, PullNotice, SignatureFact, SignerTrust,
};

/// The latest assessment of an image. From format level 15, a [`PullNotice`] replaces `is_complete` and `graces`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AssessmentRow {
    pub(crate) assessment: Assessment,
    /// The image was fully scanned then. A later attempt that fails does not stop its pulls.
    pub(crate) is_complete: bool,
    pub(crate) graces: Vec<Grace>,
}

/// Records that the image passed a gate with these settings until a rescan added findings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Grace {
    pub(crate) severity: Severity,
    pub(crate) only_fixable: bool,
    /// In cluster time.
    pub(crate) since_ms: u64,
}

impl AssessmentRow {
    /// The findings of a first assessment have no grace period, and neither have those whose exception has ended.
    pub(crate) fn after(previous: Option<&Self>, assessment: Assessment, is_complete: bool, now_ms: u64) -> Self {
        let Some(previous) = previous else { return AssessmentRow { assessment, is_complete, graces: Vec::new() } };
        let is_complete = is_complete || previous.is_complete && previous.assessment.findings == assessment.findings;
        let mut graces = Vec::new();
        for (severity, only_fixable) in Severity::ALL.into_iter().flat_map(|level| [(level, false), (level, true)]) {
            let fails = |assessment: &Assessment| !assessment.denied(severity, only_fixable).is_empty();
            if !fails(&assessment) {
                continue;
            }
            if fails(&previous.assessment) {
                graces.extend(previous.grace(severity, only_fixable));
            } else if previous.assessment.findings != assessment.findings {
                graces.push(Grace { severity, only_fixable, since_ms: now_ms });
            }
        }
        AssessmentRow { assessment, is_complete, graces }
    }

    pub(crate) fn grace(&self, severity: Severity, only_fixable: bool) -> Option<Grace> {
        self.graces.iter().copied().find(|grace| grace.severity == severity && grace.only_fixable == only_fixable)
    }
}

impl_row!(LastChange { revision, at_ms, actor });
impl_row!(GateRow { gate, changed, checked, pass_due, reverifying });
impl_row!(GateOverride { reason, expires_ms, changed });
impl_row!(PullNotice { ends_ms, reason });
impl_row!(SignatureFact { signer_revision, manifest });
impl_row!(Assessment { findings, exceptions, expires_ms, open });
impl_row!(OpenFindings { severity, is_fixable, count, advisory });
impl_row!(AssessmentRow { assessment, is_complete, graces });
impl_row!(Grace { severity, only_fixable, since_ms });

impl Row for Gate {
    fn write(&self, writer: &mut Writer) {
        self.tags.write_field(writer);
        self.signed_by.write_field(writer);
        self.deny.write_field(writer);
        writer.bool(self.fixable);
        writer.flag_pair([self.allow_unscanned, self.allow_artifacts]);
        writer.bool(self.pulls);
        writer.bool(self.observe);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let tags = Field::read_field(reader)?;
        let signed_by = Field::read_field(reader)?;
        let deny = Field::read_field(reader)?;
        let fixable = reader.bool()?;
        let [allow_unscanned, allow_artifacts] = reader.flag_pair()?;
        let pulls = reader.bool()?;
        Ok(Gate { tags, signed_by, deny, fixable, allow_unscanned, allow_artifacts, pulls, observe: reader.bool()? })
    }
}

impl Field for Severity {
    fn write_field(&self, writer: &mut Writer) {
        writer.u8(*self as u8);
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Severity::ALL.get(usize::from(reader.u8()?)).copied().ok_or(DecodeError("unknown severity"))
    }
}

impl Row for SignerTrust {
    fn write(&self, writer: &mut Writer) {
        match self {
            SignerTrust::Key(pem) => {
                writer.u8(1);
                writer.str(pem);
            }
            SignerTrust::Keyless { issuer, identity, trusted_root } => {
                writer.u8(2);
                writer.str(issuer);
                writer.str(identity);
                trusted_root.write_field(writer);
            }
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u8()? {
            1 => Ok(SignerTrust::Key(reader.string()?)),
            2 => Ok(SignerTrust::Keyless {
                issuer: reader.string()?,
                identity: reader.string()?,
                trusted_root: Field::read_field(reader)?,
            }),
            _ => Err(DecodeError("unknown kind of signer")),
        }
    }
}

pub(crate) fn gate_key(prefix: &str) -> Vec<u8> {
    named(Space::Gates, prefix)
}

/// The key of an override, an assessment or a queue entry, and the key prefix of an image's signature facts.
pub(crate) fn image_key(space: Space, repository: &RepositoryName, image: &Digest) -> Vec<u8> {
    KeyBuilder::new(space).repository(repository).digest(image).build()
}

pub(crate) fn signature_key(repository: &RepositoryName, image: &Digest, signer: &str) -> Vec<u8> {
    KeyBuilder::new(Space::SignatureFacts).repository(repository).digest(image).raw(signer.as_bytes()).build()
}

pub(crate) fn expiry_key(expires_ms: u64, repository: &RepositoryName, image: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::OverrideExpiries).u64(expires_ms).repository(repository).digest(image).build()
}

pub(crate) fn deadline_key(ends_ms: u64, repository: &RepositoryName, image: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::PullDeadlines).u64(ends_ms).repository(repository).digest(image).build()
}

/// The tag under which cosign 2 keeps an image's signatures. `None` if the digest is too long for a tag.
pub(crate) fn signature_tag(image: &Digest) -> Option<Tag> {
    Tag::parse(&format!("{}.sig", image.to_string().replace(':', "-"))).ok()
}

/// True for a repository of a cache, from the format level at which a cache fetches what scans need.
pub(crate) fn is_fetching_cache(state: &impl ReadState, repository: &RepositoryName) -> Result<bool, Error> {
    Ok(state.active_cache_of(repository.as_str())?.is_some() && state.is_level_active(crate::level::VERDICTS_LEVEL)?)
}

/// The gates that cover a repository or prefix, by [`Gate::id`], longest prefix first.
pub(crate) fn gates_of(state: &impl ReadState, name: &str) -> Result<Vec<(String, GateRow)>, Error> {
    let mut gates = Vec::new();
    for id in Policy::prefixes(name).flat_map(|prefix| [false, true].map(|is_team| Gate::id(prefix, is_team))) {
        gates.extend(state.row(&gate_key(&id))?.map(|row: GateRow| (id, row)));
    }
    Ok(gates)
}

/// True if a gate that denies by severity covers a repository or prefix.
pub(crate) fn requires_scan(state: &impl ReadState, name: &str) -> Result<bool, Error> {
    Ok(gates_of(state, name)?.iter().any(|(_, row)| row.gate.deny.is_some()))
}

pub(crate) fn signer_revision(state: &impl ReadState, name: &str) -> Result<Option<Revision>, Error> {
    Ok(state.row(&named(Space::Signers, name))?.map(|changed: LastChange| changed.revision))
}

/// All stored facts about an image by signer, including those that no longer count.
pub(crate) fn signature_facts(
    state: &impl ReadState,
    repository: &RepositoryName,
    image: &Digest,
) -> Result<Vec<(String, SignatureFact)>, Error> {
    state.list(&image_key(Space::SignatureFacts, repository, image), None, usize::MAX)
}

pub(crate) fn cluster_time_ms(state: &impl ReadState) -> Result<u64, Error> {
    Ok(state.meta()?.map_or(0, |meta| meta.cluster_time_ms))
}

/// `None` once it has expired.
pub(crate) fn active_override(
    state: &impl ReadState,
    repository: &RepositoryName,
    image: &Digest,
) -> Result<Option<GateOverride>, Error> {
    let Some(row) = state.row::<GateOverride>(&image_key(Space::GateOverrides, repository, image))? else {
        return Ok(None);
    };
    let now_ms = cluster_time_ms(state)?;
    Ok((now_ms < row.expires_ms).then_some(row))
}

/// `None` once its grace period has ended.
pub(crate) fn active_notice(
    state: &impl ReadState,
    repository: &RepositoryName,
    image: &Digest,
) -> Result<Option<PullNotice>, Error> {
    let now_ms = cluster_time_ms(state)?;
    let notice: Option<PullNotice> = state.row(&image_key(Space::PullNotices, repository, image))?;
    Ok(notice.filter(|notice| notice.ends_ms.is_none_or(|ends_ms| now_ms < ends_ms)))
}
