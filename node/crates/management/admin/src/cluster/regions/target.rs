//! What a cordon or a pause applies to, and what a cordon would do.

use health::cluster::{Cluster, Member, Region, RegionState};
use health::fault_tolerance::has_quorum_without;

use crate::{Action, CliCommand};

/// A whole region, or one of its members.
pub(super) struct Target {
    pub(super) region: String,
    pub(super) member: Option<String>,
}

impl Target {
    /// What a message calls it.
    pub(super) fn subject(&self) -> String {
        match &self.member {
            None => self.region.clone(),
            Some(member) if *member == self.region => format!("member {member}"),
            Some(member) => member.clone(),
        }
    }

    pub(super) fn command(&self, action: Action) -> CliCommand {
        CliCommand::new(&action.to_string().to_lowercase()).arg(&self.region).options("--member", &self.member)
    }

    fn covers(&self, region: &Region, member: &Member) -> bool {
        region.name == self.region && self.member.as_ref().is_none_or(|name| *name == member.name)
    }

    /// The details and the warnings.
    pub(super) fn cordon_effects(&self, cluster: &Cluster) -> (Vec<String>, Vec<String>) {
        let members = cluster.members().filter_map(|entry| Some((entry.region, entry.member?)));
        let (covered, mut substitutes): (Vec<_>, Vec<_>) =
            members.partition(|(region, member)| self.covers(region, member));
        substitutes.retain(|(_, member)| is_serving(member));
        let noun = if self.member.is_some() { "member" } else { "region" };

        let destination = if substitutes.iter().any(|(region, _)| region.name == self.region) {
            format!("the other members of {}", self.region)
        } else {
            "other regions".to_owned()
        };
        let mut details = vec![
            format!("Load balancers and DNS route new clients to {destination}."),
            "It still serves the requests that reach it, replicates, and counts towards durability.".to_owned(),
        ];
        let mut warnings = Vec::new();
        if substitutes.is_empty() {
            warnings.push(format!("No other {noun} is ready for clients. Start or uncordon another {noun}."));
        } else if covered.iter().any(|(_, member)| cluster.leader == Some(member.node)) {
            details.push(format!("It hands leadership to another {noun}."));
        }
        if !has_quorum_without(cluster, |region, member| self.covers(region, member)) {
            warnings.push(if covered.len() > 1 {
                "Pushes need this region's votes. Check `cluster-cli status` before you stop each node.".to_owned()
            } else {
                format!("Pushes need this {noun}'s vote. Keep its node running.")
            });
        }
        (details, warnings)
    }
}

fn is_serving(member: &Member) -> bool {
    member.state == RegionState::Ready && member.is_reachable() && !member.cordoned
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{cluster, member};

    const PARIS: (&str, &[&str]) = ("paris", &["paris", "paris-2", "paris-3"]);

    fn target(member: Option<&str>) -> Target {
        Target { region: "paris".to_owned(), member: member.map(str::to_owned) }
    }

    #[test]
    fn member_with_the_name_of_its_region_is_not_the_whole_region() {
        let first = target(Some("paris"));
        assert_eq!(first.subject(), "member paris");
        assert_eq!(first.command(Action::Cordon).to_string(), "cluster-cli cordon paris --member paris");
    }

    #[test]
    fn cordon_of_one_member_keeps_clients_in_the_region() {
        let (details, warnings) = target(Some("paris-2")).cordon_effects(&cluster(&[PARIS]));
        assert_eq!(details[0], "Load balancers and DNS route new clients to the other members of paris.");
        assert_eq!((details.len(), warnings.len()), (2, 0));
    }

    #[test]
    fn cordon_of_the_last_serving_member_warns_about_clients_and_its_vote() {
        let mut cluster = cluster(&[PARIS]);
        member(&mut cluster, "paris").cordoned = true;
        member(&mut cluster, "paris-3").status = None;
        let expected = [
            "No other member is ready for clients. Start or uncordon another member.",
            "Pushes need this member's vote. Keep its node running.",
        ];
        assert_eq!(target(Some("paris-2")).cordon_effects(&cluster).1, expected);
    }

    #[test]
    fn cordon_of_a_region_covers_all_its_members() {
        let (details, warnings) = target(None).cordon_effects(&cluster(&[PARIS, ("oslo", &["oslo"])]));
        assert_eq!(details[0], "Load balancers and DNS route new clients to other regions.");
        assert_eq!(details[2], "It hands leadership to another region.");
        assert!(warnings[0].starts_with("Pushes need this region's votes."), "{warnings:?}");
    }
}
