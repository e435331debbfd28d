//! Generates commands for team robots, groups and policies, descriptions, refused pushes and disabled accounts.

use super::{CommandGenerator, TAGS};
use crate::apply::tests::access::{grant, password_user};
use crate::apply::tests::fixture::repo;
use crate::apply::tests::teams::{ISSUER, PASSWORD_HASH, ci_identity, remove};
use crate::command::{AuthChange, Command, SetPrincipal, TeamChange};
use crate::rows::{RefusedPush, Retention, TeamPolicy};

/// A user who is often an admin of `team`.
pub(super) const LEAD: &str = "lead";
const NAMESPACES: [&str; 3] = ["team", "team/api", "a"];
const ACCOUNTS: [&str; 4] = [LEAD, "team/ci", "team/api/ci", "a/ci"];

impl CommandGenerator {
    pub(super) fn team(&mut self) -> Command {
        let namespace = NAMESPACES[self.rng.below(3)];
        match self.rng.below(16) {
            0 => password_user(LEAD),
            1 => grant("team", LEAD, "admin", &[]),
            2 => Command::Auth(AuthChange::SetPrincipal(SetPrincipal {
                name: format!("{namespace}/ci"),
                credential: Some(format!("sha256:{:02}", self.rng.below(50))),
                ..SetPrincipal::default()
            })),
            3 => ci_identity(&format!("{namespace}/ci")),
            4 => remove(ACCOUNTS[self.rng.below(4)]),
            5 => grant(namespace, ["team/ci", "@team/devs"][self.rng.below(2)], "pull,push", &[]),
            _ => Command::Team(self.team_change(namespace)),
        }
    }

    fn team_change(&mut self, namespace: &str) -> TeamChange {
        match self.rng.below(11) {
            0 | 1 => {
                let members = ACCOUNTS.into_iter().filter(|_| self.rng.one_in(3)).map(str::to_owned).collect();
                TeamChange::SetGroup { name: format!("{namespace}/devs"), members }
            }
            2 | 3 => TeamChange::SetPolicy { prefix: namespace.to_owned(), policy: self.team_policy() },
            4..=6 => {
                let text = "text ".repeat(self.rng.below(4));
                TeamChange::SetDescription { repository: repo(self.rng.name()), text }
            }
            7 => {
                let is_approved = !self.rng.one_in(3);
                TeamChange::ApproveIssuer { url: ISSUER.to_owned(), prefix: namespace.to_owned(), is_approved }
            }
            8 => {
                let name = ACCOUNTS[self.rng.below(4)].to_owned();
                TeamChange::SetDisabled { name, is_disabled: self.rng.one_in(3) }
            }
            9 => {
                let before = PASSWORD_HASH.to_owned();
                TeamChange::ChangePassword { name: LEAD.to_owned(), before, after: "$argon2id$new".to_owned() }
            }
            _ => TeamChange::RecordRefusals(vec![self.refused_push()]),
        }
    }

    fn team_policy(&mut self) -> TeamPolicy {
        if self.rng.one_in(2) {
            return TeamPolicy::default();
        }
        let retention = Retention { last: Some(2), pulled_ms: Some(400_000), ..Retention::default() };
        TeamPolicy {
            immutable_tags: Vec::from_iter(self.rng.one_in(3).then(|| "rc".to_owned())),
            trash_ms: self.rng.one_in(2).then_some(900_000),
            retention: self.rng.one_in(2).then_some(retention),
            scan: self.rng.one_in(4),
            expire: if self.rng.one_in(3) { self.expiry_rules() } else { Vec::new() },
        }
    }

    fn refused_push(&mut self) -> RefusedPush {
        let push = RefusedPush {
            repository: repo(self.rng.name()),
            reference: TAGS[self.rng.below(4)].to_owned(),
            account: ACCOUNTS[self.rng.below(4)].to_owned(),
            cause_name: "quota".to_owned(),
            region: "a".to_owned(),
            status: 403,
            code: "DENIED".to_owned(),
            reason: "no permission".to_owned(),
            at_ms: self.rng.number().into(),
            count: 1,
        };
        match push.at_ms % 4 {
            0 => push.into_pull(),
            1 => RefusedPush { account: String::new(), ..push }.into_pull(),
            _ => push,
        }
    }
}
