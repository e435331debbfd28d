//! Finds the signatures, SBOMs and attestations of a manifest, in the three places where tools put them.

use domain::Digest;
use state::rows::Manifest;
use state::view::Error;

use super::document::Document;
use super::tree::Reader;

/// For one manifest.
pub(super) const ATTACHMENTS_MAX: usize = 200;

pub(super) struct Attachment {
    pub(super) digest: Digest,
    pub(super) row: Manifest,
    pub(super) subject: Digest,
    pub(super) kind: &'static str,
    pub(super) source: &'static str,
    pub(super) artifact_type: String,
}

struct Candidate {
    digest: Digest,
    subject: Digest,
    source: &'static str,
    /// Applies if the manifest's types are not recognized.
    default_kind: &'static str,
}

/// The attachments of `subject`, whose parsed body is `document`. Stops early when the reader is exhausted.
pub(super) fn find(reader: &mut Reader<'_>, subject: Digest, document: &Document) -> Result<Vec<Attachment>, Error> {
    let mut found: Vec<Attachment> = Vec::new();
    for Candidate { digest, subject, source, default_kind } in candidates(reader, subject, document)? {
        if reader.is_exhausted() || found.len() > ATTACHMENTS_MAX {
            break;
        }
        let is_new = digest != subject && found.iter().all(|known| known.digest != digest);
        let Some(row) = reader.manifest(&digest)?.filter(|_| is_new) else { continue };
        let document = reader.document(&digest)?;
        let mut kinds = document.artifact_kinds();
        kinds.retain(|(kind, _)| *kind != "chart");
        if kinds.is_empty() {
            kinds.push((default_kind, row.artifact_type.as_deref().unwrap_or_default()));
        }
        found.extend(kinds.into_iter().map(|(kind, artifact_type)| Attachment {
            digest,
            row: row.clone(),
            subject,
            kind,
            source,
            artifact_type: format!("{artifact_type:.255}"),
        }));
    }
    Ok(found)
}

fn candidates(reader: &Reader<'_>, subject: Digest, document: &Document) -> Result<Vec<Candidate>, Error> {
    let Reader { view, repository, .. } = reader;
    let tags = view.attached_tags(repository, &subject, ATTACHMENTS_MAX)?.into_iter().filter_map(|(tag, digest)| {
        // A tag without a suffix is a client's own list of the referrers.
        let default_kind = match tag.as_str().split_once('.')?.1 {
            "sig" => "signature",
            "att" => "attestation",
            "sbom" => "sbom",
            _ => "artifact",
        };
        Some(Candidate { digest, subject, source: "tag", default_kind })
    });
    let children = document.manifests.iter().flatten().filter_map(|child| {
        Some(Candidate {
            digest: child.digest()?,
            subject: child.attested()?,
            source: "index",
            default_kind: "attestation",
        })
    });
    let referrers = view.referrer_digests(repository, &subject, ATTACHMENTS_MAX + 1)?.into_iter();
    let referrers = referrers.map(|digest| Candidate { digest, subject, source: "referrer", default_kind: "artifact" });
    Ok(tags.chain(children).chain(referrers).collect())
}
