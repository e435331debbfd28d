//! Generates reports of deployed images, blocks, and the reports of sites.

use domain::Reference;
use domain::site::SiteId;

use super::CommandGenerator;
use crate::apply::tests::fixture::{digest, repo, tag};
use crate::command::{BlockDetails, Command, DeploymentReport, EventsChange, GateChange, ImageName};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::rows::SiteUse;
use crate::view::View;

impl CommandGenerator {
    pub(super) fn in_use(&mut self, view: &View) -> Command {
        let reporter = ["prod", "staging"][self.rng.below(2)].to_owned();
        let listed = Vec::from_iter(view.reported(&reporter, None, 100).unwrap().into_iter().map(|(name, _)| name));
        let mut report = DeploymentReport { reporter, ..DeploymentReport::default() };
        match self.rng.below(9) {
            0 | 1 => report.added = vec![self.image_name(), self.image_name()],
            2 => report.released = listed,
            3 | 4 => (report.removed, report.is_removal) = (listed, true),
            5 => {
                let row = SiteUse { prefixes: vec!["team".to_owned()], ..SiteUse::default() };
                return Command::Events(EventsChange::ReportSiteUse(SiteId::new("ship", "one").unwrap(), row));
            }
            _ => {
                // At most one block at a time, so that most pushes succeed.
                let existing = view.blocks().unwrap().pop().map(|((digest, _), _)| digest);
                let [new, part] = [(); 2].map(|()| digest(100 + self.rng.below(20) as u8));
                let reason = existing.is_none().then(|| "incident".to_owned());
                let digest = existing.unwrap_or(new);
                let blobs = vec![self::digest(self.rng.below(20) as u8)];
                let mut details = BlockDetails::default();
                match self.rng.below(8) {
                    0 => return Command::Gate(GateChange::ExtendBlocks { manifest: digest, parts: vec![part], blobs }),
                    1 => return Command::Gate(GateChange::AdvanceDigestIndex),
                    2 => details.layers = blobs,
                    3 => details = BlockDetails { blobs, images: vec![self.image_name()], ..details },
                    _ => {}
                }
                let details = Box::new(details);
                let parts = vec![part];
                return Command::Gate(GateChange::SetBlock { digest, import: String::new(), reason, parts, details });
            }
        }
        if view.meta().unwrap().is_some_and(|meta| meta.format_level >= SAFE_DEFAULTS_LEVEL) && self.rng.one_in(2) {
            report.kinds = vec!["pods".to_owned()];
            report.problem = Some(["", "it may not list jobs.batch"][self.rng.below(2)].to_owned());
        }
        Command::ReportDeployments(Box::new(report))
    }

    fn image_name(&mut self) -> ImageName {
        let by_digest = Reference::Digest(digest(100 + self.rng.below(20) as u8));
        (repo(self.rng.name()), if self.rng.one_in(3) { Reference::Tag(tag("v1")) } else { by_digest })
    }
}
