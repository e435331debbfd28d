//! Applies the pull gate. It reads only this node's rows and replicas, so it works without a worker or a quorum.

use std::time::Duration;

use domain::Tag;
use itertools::Itertools as _;
use registry::ReadFault;
use runtime::clock::{self, Instant};
use state::command::Evidence;
use state::outcome::GateCause;
use state::view::{self, GateExemption, GatePurpose, Verdict, View};
use tokio::time::sleep;

use crate::Gates;
use crate::image::Image;

const TAR_HEADER_BYTES: usize = 512;
const TAR_CHECKSUM: std::ops::Range<usize> = 148..156;
/// A runtime fails on the first layer that is text, so a few are enough.
const SAMPLED_LAYERS_MAX: usize = 4;
/// For the local store.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a refused pull waits for facts that are being recorded.
pub(crate) const FACTS_WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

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

/// True if the facts that the leader is about to record could remove every cause of a refusal.
fn awaits_facts(image: &Image, verdict: &Verdict) -> Result<bool, view::Error> {
    let causes = || verdict.gates.iter().filter(|gate| !gate.is_observed).flat_map(|gate| &gate.causes);
    let is_unassessed = |cause: &GateCause| matches!(cause, GateCause::Unassessed { .. });
    let rests_on_facts = |cause: &GateCause| {
        is_unassessed(cause) || matches!(cause, GateCause::Unsigned { .. } | GateCause::Vulnerable { .. })
    };
    Ok(!verdict.is_allowed()
        && causes().all(rests_on_facts)
        && (causes().all(is_unassessed) || image.is_check_due()?))
}

/// Adds the verdict on a platform to that on its index.
pub(crate) fn add_platform(index: &mut Verdict, platform: Verdict) {
    for result in platform.gates.into_iter().filter(|_| platform.exemption.is_none()) {
        let Some(gate) = index.gates.iter_mut().find(|gate| gate.prefix == result.prefix) else { continue };
        gate.grace_ends_ms = gate.grace_ends_ms.into_iter().chain(result.grace_ends_ms).min();
        for cause in result.causes {
            gate.is_observed = result.is_observed && (gate.is_observed || gate.causes.is_empty());
            if !gate.causes.contains(&cause) {
                gate.causes.push(cause);
            }
        }
    }
}

impl Gates {
    /// The verdict on the pull of an image with all its stored platforms.
    pub(crate) async fn whole_pull_verdict(
        &self,
        mut image: Image,
        tag: Option<&Tag>,
        deadline: Instant,
    ) -> Result<Verdict, ReadFault> {
        let deadline = deadline.min(clock::now() + FACTS_WAIT);
        let mut verdict = self.pull_verdict(&mut image, tag, deadline).await?;
        if verdict.gates.is_empty() || !verdict.is_allowed() || verdict.exemption.is_some() {
            return Ok(verdict);
        }
        let platforms = image.read(|image| image.view.cached_platforms(&image.repository, &image.digest)).await?;
        for digest in platforms {
            image.digest = digest;
            let platform = self.pull_verdict(&mut image, None, deadline).await?;
            add_platform(&mut verdict, platform);
        }
        Ok(verdict)
    }

    /// The verdict on one manifest GET. It leaves the view that has decided in `image`.
    pub(crate) async fn pull_verdict(
        &self,
        image: &mut Image,
        tag: Option<&Tag>,
        deadline: Instant,
    ) -> Result<Verdict, ReadFault> {
        loop {
            let tag = tag.cloned();
            let decide = move |image: &Image| {
                let query = image.query(GatePurpose::Pull(tag.as_ref()), Evidence::NONE);
                image.view.verdict(&query)
            };
            let verdict = image.read(decide).await?;
            if !awaits_facts(image, &verdict)? || clock::now() >= deadline || !self.metadata.reads.quorum().has_quorum {
                return self.unmask(&image.view, verdict).await;
            }
            sleep(POLL_INTERVAL).await;
            image.view = self.metadata.reads.local_view()?;
        }
    }

    /// Withdraws the exemption from an image whose layers only have the media types of an attachment.
    async fn unmask(&self, view: &View, verdict: Verdict) -> Result<Verdict, ReadFault> {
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
