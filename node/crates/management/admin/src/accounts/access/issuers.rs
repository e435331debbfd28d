//! The OIDC issuers that operators have approved for the CI identities of teams. Nodes fetch an issuer's keys, so only
//! an approval lets a team name one.

use boxed::boxed;
use state::access::{AccessControl, covers};
use state::command::{Command, TeamChange};

use crate::runner::{WarningCode, non_empty};
use crate::types::{ApproveIssuerRequest, ApprovedIssuer, ListApprovedIssuersResponse};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan};

const ROBOTS_NAMED_MAX: usize = 20;

#[boxed]
impl Mutation for ApproveIssuerRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::ApproveIssuer)
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let ApproveIssuerRequest { url, prefix, is_approved } = self.clone();
        let subject =
            format!("the identity provider {url:.200} for {}", non_empty(&prefix).unwrap_or("all namespaces"));
        let command = |action| CliCommand::new("robot issuer").flag(action).arg(&url).prefix(&prefix);
        let plan = if is_approved {
            Plan::new(Action::Approve, &subject, command("approve"))
        } else {
            Plan::new(Action::Revoke, &subject, command("revoke"))
                .warn(WarningCode::Availability, withdrawal_warnings(context.access(), &url, &prefix))
        };
        let was_approved =
            context.access().approved_issuers.iter().any(|issuer| issuer.url == url && issuer.prefix == prefix);
        let plan = plan.unchanged_if(was_approved == is_approved, &subject);
        Ok(plan.proposing(Command::Team(TeamChange::ApproveIssuer { url, prefix, is_approved })))
    }
}

/// Says which robots can no longer log in, and which other approvals of the issuer remain.
fn withdrawal_warnings(access: &AccessControl, url: &str, prefix: &str) -> Vec<String> {
    let approved = access.approved_issuers.iter().filter(|issuer| issuer.url == url);
    let others: Vec<&str> = approved.map(|issuer| issuer.prefix.as_str()).filter(|other| *other != prefix).collect();
    if let Some(wider) = others.iter().find(|other| covers(other, prefix)) {
        let scope = if wider.is_empty() { "all namespaces".to_owned() } else { format!("`{wider}`") };
        return vec![format!("the identity provider stays approved for {scope}")];
    }
    let is_affected = |namespace: &str| covers(prefix, namespace) && !others.iter().any(|it| covers(it, namespace));
    let mut robots = access.principals();
    robots.retain(|robot| {
        robot.namespace().is_some_and(is_affected)
            && credentials::Federation::decode(&robot.credential).is_some_and(|login| login.issuer == url)
    });
    if robots.is_empty() {
        return Vec::new();
    }
    let names: Vec<&str> = robots.iter().take(ROBOTS_NAMED_MAX).map(|robot| robot.name.as_str()).collect();
    let rest = if robots.len() > names.len() { " and others" } else { "" };
    let count = health::units::count(robots.len() as u64, "robot");
    vec![format!("{count} can no longer log in: {}{rest}", names.join(", "))]
}

pub fn list(access: &AccessControl) -> ListApprovedIssuersResponse {
    let approved = access.approved_issuers.iter();
    let issuers = approved.map(|issuer| ApprovedIssuer { url: issuer.url.clone(), prefix: issuer.prefix.clone() });
    ListApprovedIssuersResponse { issuers: issuers.collect() }
}
