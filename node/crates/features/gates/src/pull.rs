//! Applies the pull gate. It reads only this node's rows and replicas, so it works without a worker or a quorum.

use std::time::Duration;

use domain::{Digest, RepositoryName, Tag};
use itertools::Itertools as _;
use registry::ReadFault;
use registry::gate::{DecisionResult, GateChecks as _, mark_passed};
use runtime::clock;
use state::command::{Evidence, PutManifest};
use state::outcome::GateDenial;
use state::view::{GateExemption, GatePurpose, Verdict, View};

use crate::Gates;
use crate::decisions::DecisionKind;
use crate::image::Image;

const TAR_HEADER_BYTES: usize = 512;
const TAR_CHECKSUM: std::ops::Range<usize> = 148..156;
/// A runtime fails on the first layer that is text, so a few are enough.
const SAMPLED_LAYERS_MAX: usize = 4;
/// For the local store.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// False if the start of a layer is binary or could begin an archive, which no signature or attestation does.
fn is_text(start: &[u8]) -> bool {
    let has_controls = start.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
    // The last character may be cut off.
    let is_utf8 = std::str::from_utf8(start).err().is_none_or(|error| error.error_len().is_none());
    is_utf8 && !has_controls && !start.starts_with(b"BZh") && !has_tar_checksum(start)
}

/// A header of the oldest tar format can consist of text. Readers accept the sum of its unsigned or signed bytes.
fn has_tar_checksum(header: &[u8]) -> bool {
    let field = header.get(TAR_CHECKSUM).and_then(|field| std::str::from_utf8(field).ok());
    let Some(stated) = field.and_then(|text| i64::from_str_radix(text.trim(), 8).ok()) else { return false };
    let bytes = || header.iter().enumerate().map(|(at, byte)| if TAR_CHECKSUM.contains(&at) { b' ' } else { *byte });
    let unsigned: i64 = bytes().map(i64::from).sum();
    let signed: i64 = bytes().map(|byte| i64::from(byte.cast_signed())).sum();
    stated == unsigned || stated == signed
}

impl Gates {
    pub(crate) async fn check_pull(
        &self,
        repository: &RepositoryName,
        digest: Digest,
        tag: Option<&Tag>,
        unstored: Option<&PutManifest>,
    ) -> Result<Option<GateDenial>, ReadFault> {
        let view = self.metadata.reads.local_view()?;
        let image = match unstored {
            Some(put) => Image::pushed(view, put),
            None => Image::stored(view, repository, digest),
        };
        let verdict = self.pull_verdict(&image, tag.cloned()).await?;
        let query = image.query(GatePurpose::Pull(tag), Evidence::NONE);
        if let Some(denial) = verdict.denial(&query) {
            self.count_pull(DecisionResult::Refused);
            return Ok(Some(denial));
        }
        self.decisions.record_pass(DecisionKind::Pull, &verdict, &query);
        // An exemption can depend on the tag, and an observed pull must be counted as such.
        if verdict.gates.iter().all(|gate| gate.causes.is_empty()) {
            mark_passed(&image.view, repository, digest);
        }
        Ok(None)
    }

    pub(crate) async fn pull_denial(
        &self,
        repository: &RepositoryName,
        digest: Digest,
    ) -> Result<Option<GateDenial>, ReadFault> {
        let image = Image::stored(self.metadata.reads.local_view()?, repository, digest);
        let verdict = self.pull_verdict(&image, None).await?;
        Ok(verdict.denial(&image.query(GatePurpose::Pull(None), Evidence::NONE)))
    }

    async fn pull_verdict(&self, image: &Image, tag: Option<Tag>) -> Result<Verdict, ReadFault> {
        let decide = move |image: &Image| {
            let query = image.query(GatePurpose::Pull(tag.as_ref()), Evidence::NONE);
            image.view.verdict(&query)
        };
        let verdict = image.read(decide).await?;
        self.unmask(&image.view, verdict).await
    }

    /// Withdraws the exemption from an image whose layers only have the media types of an attachment.
    pub(crate) async fn unmask(&self, view: &View, verdict: Verdict) -> Result<Verdict, ReadFault> {
        let Some(GateExemption::Attachment { unverified_layers }) = &verdict.exemption else { return Ok(verdict) };
        let mut samples = Vec::new();
        for digest in unverified_layers.iter().copied().unique().take(SAMPLED_LAYERS_MAX) {
            let blob = view.blob(&digest)?.filter(|_| self.replication.readable_replica(digest).is_some());
            samples.extend(blob.map(|blob| (digest, blob)));
        }
        let deadline = clock::now() + READ_TIMEOUT;
        for (digest, blob) in samples {
            let start = self.read_start(digest, blob, TAR_HEADER_BYTES as u64, deadline).await;
            // Security control: gate-disguised-layer
            if start.is_some_and(|start| !is_text(&start)) {
                return Ok(Verdict { exemption: None, ..verdict });
            }
        }
        Ok(verdict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archives_are_not_text() {
        let archives: [&[u8]; 5] = [b"bin/\0\0\0", b"\x1f\x8b\x08", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh91AY&SY"];
        for start in archives {
            assert!(!is_text(start), "{start:?}");
        }
        let texts: [&[u8]; 3] = [b"{\"critical\":\n\t{}}", b"", b"SPDXVersion: \xc3"];
        for start in texts {
            assert!(is_text(start), "{start:?}");
        }
    }

    #[test]
    fn tar_header_made_of_text_is_recognized_by_its_checksum() {
        let mut header = [b'1'; TAR_HEADER_BYTES];
        assert!(is_text(&header));
        let sum = 504 * u32::from(b'1') + 8 * u32::from(b' ');
        header[TAR_CHECKSUM].copy_from_slice(format!("{sum:07o} ").as_bytes());
        assert!(!is_text(&header));
    }
}
