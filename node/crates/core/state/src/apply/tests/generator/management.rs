//! Generates commands for the trash, pull counts, roles, single sign-on, rate limits and sites, and their conditions.

use std::collections::BTreeSet;

use domain::rate_limit::{Rate, RateLimit};
use domain::site::{SiteId, SiteState};
use domain::{Digest, Reference, Revision, Role};

use super::team::LEAD;
use super::{CommandGenerator, NAMES, TAGS};
use crate::access::client_actor;
use crate::apply::tests::fixture::{child, digest, policy, put, repo, tag};
use crate::command::{
    AuthChange, Command, EventsChange, IdentityChange, Inherit, ManifestChild, Proposal, PullReport, SetPolicy,
    SiteReport, SsoLink, TeamChange, TrashChange,
};
use crate::rows::{Pulls, SiteContact, SsoAttempt, SsoIssuer, TrashAction};
use crate::view::View;
use crate::{Condition, Resource};

impl CommandGenerator {
    pub(super) fn management(&mut self, view: &View) -> Command {
        match self.rng.below(17) {
            0 => self.count_pulls(view),
            1..=3 => Command::Auth(AuthChange::Identity(self.identity(view))),
            4 => Command::SetPolicy(SetPolicy {
                trash_ms: Some([0, 200_000, 900_000, 3_000_000][self.rng.below(4)]),
                schema1: Some(!self.rng.one_in(3)),
                strict_residency: self.rng.one_in(4).then(|| self.rng.one_in(2)),
                scan: self.rng.one_in(2).then(|| self.rng.one_in(2)),
                expire: self.rng.one_in(3).then(|| self.expiry_rules()),
                inherit: Inherit {
                    placement: self.rng.one_in(3),
                    retention: self.rng.one_in(6),
                    trash: self.rng.one_in(4),
                    schema1: self.rng.one_in(4),
                    durability: self.rng.one_in(4),
                    sparse: self.rng.one_in(4),
                    immutable_tags: self.rng.one_in(4),
                    residency: self.rng.one_in(4),
                    scan: self.rng.one_in(8),
                    expire: self.rng.one_in(8),
                },
                ..policy(["", "team", "a"][self.rng.below(3)])
            }),
            5 => self.put_unusual(view),
            15 => Command::Events(self.site(view)),
            16 => Command::Auth(AuthChange::Identity(self.rate_limit())),
            _ => Command::Trash(self.trash(view)),
        }
    }

    /// Occasionally makes a proposal conditional, or sends it with an account's role.
    pub(in crate::apply::tests) fn vary_source(&mut self, view: &View, proposal: &mut Proposal) {
        proposal.source.ingest = self.ingest(view, &proposal.command);
        if proposal.command.may_move_tag() && self.rng.one_in(3) {
            proposal.source.evidence = self.evidence(view);
        }
        let resource = match &proposal.command {
            Command::SetPolicy(change) => Resource::Policy(change.prefix.clone()),
            Command::DeleteTag { repository, tag, .. } => Resource::Tag(repository.clone(), tag.clone()),
            Command::Trash(TrashChange::Repository { repository, .. }) => Resource::Repository(repository.clone()),
            Command::SetCordoned { member, .. } => Resource::Region(view.region_of(*member).unwrap()),
            Command::Auth(AuthChange::SetPrincipal(set)) => Resource::Principal(set.name.clone()),
            Command::Auth(AuthChange::Identity(IdentityChange::SetGroup { group, .. })) => {
                Resource::Group(group.clone())
            }
            Command::Auth(AuthChange::Identity(IdentityChange::SetRateLimit { subject, .. })) => {
                Resource::RateLimit(subject.clone())
            }
            Command::Team(TeamChange::SetGroup { name, .. }) => Resource::TeamGroup(name.clone()),
            Command::Team(TeamChange::SetPolicy { prefix, .. }) => Resource::TeamPolicy(prefix.clone()),
            Command::Team(TeamChange::SetDescription { repository, .. }) => Resource::Description(repository.clone()),
            _ => return,
        };
        if self.rng.one_in(3) {
            let version = view.resource_version(&resource).unwrap().filter(|_| !self.rng.one_in(4));
            proposal.source.condition = Some(Condition { resource, version });
        } else if self.rng.one_in(6) {
            (proposal.actor, proposal.source.uses_role) = (client_actor(NAMES[self.rng.below(4)]), true);
        } else if matches!(proposal.command, Command::Team(_)) && self.rng.one_in(3) {
            proposal.actor = client_actor(LEAD);
        }
    }

    /// Pushes a signature tag, or a manifest that is too large for one step of a job.
    fn put_unusual(&mut self, view: &View) -> Command {
        let name = self.rng.name();
        let image = self.rng.pick(&view.manifests(&repo(name), None, 9).unwrap()).copied().unwrap_or(digest(100));
        let mut manifest = put(name, 120, &[], &[&format!("{image}.sig").replace(':', "-")]);
        if self.rng.one_in(4) {
            let foreign = |number: u16| {
                let mut raw = [99; 32];
                raw[1..3].copy_from_slice(&number.to_be_bytes());
                ManifestChild { digest: Digest::Sha256(raw), exempt: true, ..child(99) }
            };
            manifest = put(name, 98, &[], &[]);
            manifest.children = (0..400).map(foreign).collect();
        }
        Command::PutManifest(Box::new(manifest))
    }

    fn trash(&mut self, view: &View) -> TrashChange {
        if let Some(job) = view.trash_jobs().unwrap().pop().filter(|_| self.rng.one_in(2)) {
            return TrashChange::Advance(job.repository);
        }
        let (repository, tag) = (repo(self.rng.name()), tag(TAGS[self.rng.below(4)]));
        let action = [TrashAction::Delete, TrashAction::Restore, TrashAction::Purge][self.rng.below(5) / 2];
        match self.rng.below(10) {
            0 => TrashChange::DeleteTags { repository, tags: vec![tag] },
            1 => {
                let period_ms = view.next_trash_period(self.rng.below(2) as u64 * 200_000).unwrap();
                TrashChange::Expire { period_ms: period_ms.unwrap_or(1) }
            }
            2 | 3 => TrashChange::Repository { action, repository, since: self.rng.one_in(2).then_some(Revision(0)) },
            4..=7 => TrashChange::Image { action, repository, reference: Reference::Tag(tag), since: None },
            _ => TrashChange::Image {
                action,
                repository,
                reference: Reference::Digest(digest(100 + self.rng.below(21) as u8)),
                since: None,
            },
        }
    }

    fn count_pulls(&mut self, view: &View) -> Command {
        let (repository, now_ms) = (repo(self.rng.name()), view.revision().0 * 3_600_000);
        let pulls = Pulls { count: self.rng.below(5) as u64, checks: 1, last_pull_ms: now_ms, last_check_ms: now_ms };
        Command::CountPulls(PullReport {
            session: self.rng.below(6) as u64,
            sequence: view.revision().0 / 200,
            is_counting: !self.rng.one_in(8),
            images: (100..120).step_by(2).map(|number| (repository.clone(), digest(number), pulls)).collect(),
        })
    }

    fn site(&mut self, view: &View) -> EventsChange {
        let site = SiteId::new(NAMES[self.rng.below(2)], NAMES[self.rng.below(2)]).unwrap();
        if self.rng.one_in(3) {
            return EventsChange::RemoveSite(site);
        }
        let log = view.event_log().unwrap();
        let contact = SiteContact {
            revision: if self.rng.one_in(4) { Revision(0) } else { view.revision() },
            at_ms: view.revision().0,
            state: SiteState::ALL[self.rng.below(4)],
            applied: [None, Some(log.dropped), Some(log.newest)][self.rng.below(3)],
        };
        EventsChange::ReportSites(vec![SiteReport { site, is_new: !self.rng.one_in(4), contact }])
    }

    fn rate_limit(&mut self) -> IdentityChange {
        let subject = ["*", "anonymous", "@dev", "a", "b", "a+ci"][self.rng.below(6)].to_owned();
        let rate = Rate { per_hour: 1 + self.rng.below(9000) as u64 };
        let limit = RateLimit {
            requests: self.rng.one_in(2).then_some(rate),
            burst: self.rng.one_in(2).then_some(5),
            manifest_pushes: self.rng.one_in(2).then_some(rate),
            bandwidth: self.rng.one_in(2).then_some(1 << 20),
            is_observed: self.rng.one_in(3),
        };
        IdentityChange::SetRateLimit { subject, limit: (!self.rng.one_in(4)).then_some(limit) }
    }

    fn identity(&mut self, view: &View) -> IdentityChange {
        let (name, issuer, group) = (NAMES[self.rng.below(4)].to_owned(), "corp".to_owned(), "dev".to_owned());
        let changed = view.sso_issuers().unwrap().pop().map_or(Revision(0), |(_, row)| row.changed);
        let link = SsoLink { name: name.clone(), issuer: issuer.clone(), subject: name.to_uppercase() };
        match self.rng.below(17) {
            0..=2 => {
                let role = [None, Some(Role::View), Some(Role::Operate), Some(Role::Operate)][self.rng.below(4)];
                IdentityChange::SetRole { grantee: if self.rng.one_in(2) { name } else { "@dev".to_owned() }, role }
            }
            3 => IdentityChange::SetGroup {
                group,
                replace: self.rng.one_in(2),
                add: [name].into(),
                remove: BTreeSet::new(),
            },
            4 => IdentityChange::EndSession { name, session: self.rng.below(9) as u64 },
            5 | 6 => {
                let (url, robot_grace_ms) = ("https://login.example.com".to_owned(), self.rng.below(900_000) as u64);
                let group_mappings = vec![("developers".to_owned(), group); self.rng.below(2)];
                let row = SsoIssuer { url, group_mappings, robot_grace_ms, changed, ..SsoIssuer::default() };
                IdentityChange::SetIssuer { name: issuer, issuer: row }
            }
            7 if self.rng.one_in(2) => IdentityChange::RemoveIssuer { name: issuer },
            7 => IdentityChange::ResealIssuer { name: issuer, changed, sealed_secret: vec![self.rng.number()] },
            8 | 9 => IdentityChange::Link(link),
            10 => IdentityChange::Unlink { name },
            11 => IdentityChange::LogOut { name },
            12 => IdentityChange::RecordRobotUses(vec![(name, Revision(self.rng.below(900) as u64), 7)]),
            13 => {
                IdentityChange::RecordAttempt { issuer, attempt: SsoAttempt { subject: name, ..SsoAttempt::default() } }
            }
            _ => IdentityChange::LogIn { link, issuer_revision: changed, groups: [group].into(), renews: None },
        }
    }
}
