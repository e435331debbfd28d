//! Confirms that a change which takes access away has reached every region.
//!
//! A node that is cut off keeps authorizing clients from its own state, and one that is down may come back cut off. So
//! the change is always made, and its result then names the regions that have not applied it.

mod rule;

use std::time::Duration;

use boxed::boxed;
use consensus::{Handle, Origin};
use domain::NodeId;
use futures_util::future::join_all;
use itertools::Itertools as _;
use runtime::clock::{self, Instant};
use state::View;
use state::command::{AuthChange, Command};
use state::rows::MemberState;

use crate::peers::request_node_status;
use crate::types::{ListUnappliedRequest, ListUnappliedResponse, Unapplied};
use crate::{Error, Services};

/// How long a change waits for the members that are in contact.
pub(crate) const CONFIRMATION_WAIT: Duration = Duration::from_secs(5);
/// A member that has been down for this long is not waited for. A busy one can miss a single ping.
const DOWN_FOR_MIN: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

struct Recipient {
    node: NodeId,
    member: String,
    region: String,
}

/// The nodes that have to apply a change. They are read before it is made, so that nothing can fail afterwards.
pub struct Recipients(Vec<Recipient>);

impl Recipients {
    /// Leaves out a joining member, which serves no client before it has caught up.
    pub(crate) fn all(view: &View) -> Result<Recipients, Error> {
        let mut members = view.members()?;
        members.retain(|member| matches!(member.state, MemberState::Backfilling | MemberState::Ready));
        let recipients = view.nodes()?.into_iter().filter(|node| !node.removed).filter_map(|node| {
            let member = members.iter().find(|member| member.id == node.member)?;
            Some(Recipient { node: node.id, member: member.name.to_string(), region: member.region_name.to_string() })
        });
        Ok(Recipients(recipients.collect()))
    }

    /// No member, unless one of the commands takes away access that the state `before` gives.
    pub fn of(commands: &[Command], before: &View) -> Result<Recipients, Error> {
        for command in commands {
            if rule::takes_access_away(command, before)? {
                return Recipients::all(before);
            }
        }
        Ok(Recipients(Vec::new()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Waits briefly until they have applied `revision`, and describes those that have not.
    #[boxed]
    pub async fn confirm(&self, metadata: &Handle, revision: u64) -> Option<Unapplied> {
        self.confirm_by(metadata, revision, clock::now() + CONFIRMATION_WAIT).await
    }

    pub(crate) async fn confirm_by(&self, metadata: &Handle, revision: u64, deadline: Instant) -> Option<Unapplied> {
        let waits = self.0.iter().map(|recipient| has_applied(metadata, recipient.node, revision, deadline));
        let answers = self.0.iter().zip(join_all(waits).await);
        let missing = answers.filter(|(_, has_applied)| !has_applied).map(|(recipient, _)| recipient);
        describe(&missing.collect_vec(), revision)
    }
}

async fn has_applied(metadata: &Handle, node: NodeId, revision: u64, deadline: Instant) -> bool {
    loop {
        let applied = if node == metadata.identity().node {
            Some(metadata.quorum().applied.0)
        } else {
            request_node_status(metadata, node).await.ok().map(|status| status.applied)
        };
        if applied >= Some(revision) {
            return true;
        }
        if clock::now() >= deadline || applied.is_none() && metadata.peers.down_for(node) >= Some(DOWN_FOR_MIN) {
            return false;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn describe(missing: &[&Recipient], revision: u64) -> Option<Unapplied> {
    let label = |Recipient { member, region, .. }: &&Recipient| {
        if member == region { region.clone() } else { format!("{region} (member {member})") }
    };
    let verb = if missing.len() == 1 { "has" } else { "have" };
    (!missing.is_empty()).then(|| Unapplied {
        revision,
        regions: missing.iter().map(|recipient| recipient.region.clone()).unique().collect(),
        members: missing.iter().map(|recipient| recipient.member.clone()).collect(),
        message: format!(
            "the change is made, but {} {verb} not applied it yet, and may still allow the access that it takes away",
            missing.iter().map(label).join(", ")
        ),
        command: format!("cluster-cli wait --for applied={revision}"),
    })
}

/// Makes a change outside the runner. Returns its revision, and the regions that lack it if it takes access away.
pub(crate) async fn change_auth(
    services: &Services,
    origin: Origin,
    change: AuthChange,
) -> Result<(u64, Option<Unapplied>), Error> {
    let commands = [Command::Auth(change)];
    let before = services.metadata.view(consensus::ReadConsistency::Pull, None).await?;
    let recipients = Recipients::of(&commands, &before)?;
    drop(before);
    let [command] = commands;
    let revision = services.execute(origin, command).await?;
    Ok((revision, recipients.confirm(&services.metadata, revision).await))
}

/// Asks every member once.
pub(crate) async fn list_unapplied(
    services: &Services,
    ListUnappliedRequest { revision }: ListUnappliedRequest,
) -> Result<ListUnappliedResponse, Error> {
    let recipients = Recipients::all(&services.metadata.local_view()?)?;
    Ok(ListUnappliedResponse { unapplied: recipients.confirm_by(&services.metadata, revision, clock::now()).await })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_names_regions_and_only_those_members_that_have_a_name() {
        let recipient = |region: &str, member: &str| Recipient {
            node: NodeId(1),
            member: member.to_owned(),
            region: region.to_owned(),
        };
        let missing = [&recipient("tokyo", "tokyo"), &recipient("paris", "paris-1"), &recipient("paris", "paris-2")];
        let unapplied = describe(&missing, 41).unwrap();
        assert_eq!(unapplied.regions, ["tokyo", "paris"]);
        assert!(unapplied.message.contains("tokyo, paris (member paris-1), paris (member paris-2) have not applied"));
        assert_eq!(unapplied.command, "cluster-cli wait --for applied=41");
        assert_eq!(describe(&[], 41), None);
    }
}
