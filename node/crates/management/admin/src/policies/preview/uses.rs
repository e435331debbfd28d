//! Adds what a preview knows about the use of images: which ones are deployed, and where use cannot be seen.

use domain::RepositoryName;
use domain::reference::image_name;
use events::SiteLag;
use health::units::count;
use itertools::Itertools as _;
use runtime::clock;
use state::access::covers;
use state::view::{Error, View};

use super::scan::{Findings, ITEMS_MAX};

const MIRRORED: &str = "a mirror copies these images to another registry, and their use there cannot be seen";
const SILENT: &str = "an edge site is silent, so expiry, `pulled` and `untagged` wait until it reports or is removed";

/// Names the deployed images under `prefix`, in the repositories where `has_new_rules`.
pub(super) fn add_deployed(
    findings: &mut Findings,
    view: &View,
    prefix: &str,
    has_new_rules: impl Fn(&str) -> bool,
) -> Result<(), Error> {
    let mut last: Option<RepositoryName> = None;
    while findings.deployed.len() < ITEMS_MAX
        && findings.has_time()
        && let Some(repository) = view.next_repository_under(prefix, last.as_ref().map(RepositoryName::as_str))?
    {
        let deployments =
            view.deployments_in(&repository, if has_new_rules(repository.as_str()) { ITEMS_MAX } else { 0 })?;
        for (reference, reporters) in &deployments.iter().chunk_by(|(reference, _)| reference) {
            let image = image_name(repository.as_str(), reference);
            let reporters = reporters.map(|(_, reporter)| reporter).join(", ");
            findings.deployed.push((repository.to_string(), format!("{image} ({reporters})")));
        }
        last = Some(repository);
    }
    Ok(())
}

/// Adds a warning for each way in which clients may use a deleted image unseen.
pub(super) fn add_unseen(findings: &mut Findings, view: &View) -> Result<(), Error> {
    let mirrors = view.mirrors()?;
    let mut unreported = 0;
    let mut silent = Vec::new();
    for (site, row) in view.sites()? {
        match view.site_use(&site)? {
            Some(report) if SiteLag::is_silent(&row.contact, clock::wall_ms()) => silent.extend(report.prefixes),
            Some(_) => {}
            None => unreported += 1,
        }
    }
    let sites = format!("{} may serve these images without reporting their use", count(unreported, "edge site"));
    for repository in findings.deletions.iter().map(|deletion| &deletion.repository).unique() {
        let warnings = [
            (mirrors.iter().any(|mirror| covers(&mirror.prefix, repository)), MIRRORED),
            (silent.iter().any(|prefix| covers(prefix, repository)), SILENT),
            (unreported > 0, &sites),
        ];
        let applying = warnings.into_iter().filter(|(applies, _)| *applies);
        findings.unseen.extend(applying.map(|(_, warning)| (repository.clone(), warning.to_owned())));
    }
    Ok(())
}
