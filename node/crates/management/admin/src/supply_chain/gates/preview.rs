//! Finds the recently used and deployed images that a gate would refuse, within limits on their number and on time.

use std::time::Duration;

use domain::manifest::attachment;
use domain::{Digest, RepositoryName};
use health::units::count;
use itertools::Itertools as _;
use runtime::clock::{self, Instant};
use state::View;
use state::rows::Gate;
use state::view::{GatePurpose, GateQuery};

use crate::types::{FailingImage, GatePreview};
use crate::{Error, Services};

const WINDOW_MS: u64 = 7 * 86_400_000;
const IMAGES_MAX: usize = 1000;
const SEARCH_TIME_MAX: Duration = Duration::from_secs(2);
/// Includes the search.
const TIME_MAX: Duration = Duration::from_secs(6);
/// For the signatures and findings of one image, which another region may hold.
const IMAGE_WAIT: Duration = Duration::from_secs(2);
const TAGS_MAX: usize = 5;
const PARENTS_MAX: usize = 8;
const CAUSES_MAX: usize = 3;

struct UsedImage {
    repository: RepositoryName,
    digest: Digest,
    tags: Vec<String>,
    /// The indexes that contain it.
    parents: Vec<Digest>,
}

/// Also returns false if there may be more.
fn find_used_images(view: &View, prefix: &str, deadline: Instant) -> Result<(Vec<UsedImage>, bool), Error> {
    let since_ms = clock::wall_ms().saturating_sub(WINDOW_MS);
    let mut images = Vec::new();
    let mut next = view.next_repository_under(prefix, None)?;
    while let Some(repository) = next {
        if clock::now() >= deadline {
            return Ok((images, false));
        }
        let mut used = view.images_used_since(&repository, since_ms, None)?;
        used.extend(view.deployed_manifests(&repository)?);
        for &digest in &used {
            if images.len() == IMAGES_MAX || clock::now() >= deadline {
                return Ok((images, false));
            }
            let is_image =
                view.manifest_body(&repository, &digest)?.is_some_and(|body| attachment::classify(&body).is_none());
            let tags = Vec::from_iter(view.tags_of(&repository, &digest, TAGS_MAX)?.iter().map(ToString::to_string));
            let parents = view.parents(&repository, &digest, PARENTS_MAX)?;
            // A runtime pulls an index and then one of its platforms, which is the use of one image.
            let is_part = tags.is_empty() && parents.iter().any(|parent| used.contains(parent));
            if is_image && !is_part {
                images.push(UsedImage { repository: repository.clone(), digest, tags, parents });
            }
        }
        next = view.next_repository_under(prefix, Some(repository.as_str()))?;
    }
    Ok((images, true))
}

enum Finding {
    Passes,
    /// With the reason.
    Fails(String),
    /// Its signatures or findings could not be read in time.
    Unknown,
}

struct Trial<'a> {
    services: &'a Services,
    prefix: &'a str,
    gate: Gate,
    deadline: Instant,
}

impl Trial<'_> {
    async fn examine(&self, image: &UsedImage) -> Result<Finding, Error> {
        let own = self.examine_digest(&image.repository, image.digest).await?;
        if !self.gate.pulls || matches!(own, Finding::Passes) {
            return Ok(own);
        }
        // The pull gate serves the children of an index that passes.
        for parent in &image.parents {
            let finding = self.examine_digest(&image.repository, *parent).await?;
            if !matches!(finding, Finding::Fails(_)) {
                return Ok(finding);
            }
        }
        Ok(own)
    }

    async fn examine_digest(&self, repository: &RepositoryName, digest: Digest) -> Result<Finding, Error> {
        let purpose = if self.gate.pulls { GatePurpose::Pull(None) } else { GatePurpose::Promotion(None) };
        let query = GateQuery::new(repository, digest, purpose);
        let mut is_fetched = true;
        if let Some(source) = self.services.cache.sources().resolve(repository)?
            && !self.gate.signed_by.is_empty()
        {
            is_fetched = self.services.cache.fetch_signatures(&source, digest, self.deadline).await.is_ok();
        }
        let view = self.services.metadata.local_view()?;
        let wait = self.deadline.saturating_duration_since(clock::now()).min(IMAGE_WAIT);
        let preview = self.services.gates.preview(&view, self.prefix, &self.gate, query, wait);
        let (verdict, is_complete) = Box::pin(preview).await.map_err(|fault| Error::unavailable(fault, "retry"))?;
        Ok(match verdict.denial(&query) {
            None => Finding::Passes,
            Some(_) if !is_complete || !is_fetched => Finding::Unknown,
            Some(denial) => Finding::Fails(denial.reasons.iter().take(CAUSES_MAX).map(|(_, cause)| cause).join("; ")),
        })
    }
}

pub(super) async fn run(services: &Services, prefix: &str, gate: Gate) -> Result<GatePreview, Error> {
    let start = clock::now();
    let view = services.metadata.local_view()?;
    let search = {
        let prefix = prefix.to_owned();
        move || find_used_images(&view, &prefix, start + SEARCH_TIME_MAX)
    };
    let (images, has_all) = runtime::spawn_blocking(search).await??;
    let found = images.len() as u64;
    let trial = Trial { services, prefix, gate: Gate { observe: false, ..gate }, deadline: start + TIME_MAX };
    let mut preview = GatePreview::default();
    for image in images {
        if clock::now() >= trial.deadline {
            break;
        }
        let finding = trial.examine(&image).await?;
        preview.examined += u64::from(!matches!(finding, Finding::Unknown));
        if let Finding::Fails(reason) = finding {
            let repository = image.repository.to_string();
            let digest = image.digest.to_string();
            preview.failing.push(FailingImage { repository, digest, tags: image.tags, reason });
        }
    }
    preview.complete = has_all && preview.examined == found;
    preview.summary = summarize(&preview);
    Ok(preview)
}

fn summarize(preview: &GatePreview) -> String {
    if preview.examined == 0 && preview.complete {
        return "no image that this gate covers was used in the last 7 days".to_owned();
    }
    let examined = count(preview.examined, "image");
    let rest = if preview.complete { "" } else { "; others were not examined" };
    format!("{} of {examined} used in the last 7 days would not pass{rest}", preview.failing.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_preview_never_reads_as_complete() {
        let summary = |examined, complete| summarize(&GatePreview { examined, complete, ..GatePreview::default() });
        assert!(summary(0, true).starts_with("no image") && summary(2, true).ends_with("would not pass"));
        assert!([0, 2].iter().all(|examined| summary(*examined, false).ends_with("not examined")));
    }
}
