//! Adapts the title and the next step of a status code to the region or member that has the problem.

use crate::cluster::member_options;
use crate::codes::{Definition, ProblemCode};
use crate::problems::Problem;

/// The title and the next step. For a problem of one member, the commands name that member.
pub fn remedy_for(problem: &Problem) -> (&'static str, String) {
    let &Definition { code, title, next_step, .. } = ProblemCode::from_name(&problem.code).definition();
    match (code, &problem.region, &problem.member) {
        (ProblemCode::TwoRegions, Some(_), _) => ("Writes need this region", next_step.to_owned()),
        (_, Some(region), Some(member)) => {
            (title, member_next_step(code, region, member).unwrap_or_else(|| next_step.to_owned()))
        }
        _ => (title, next_step.to_owned()),
    }
}

fn member_next_step(code: ProblemCode, region: &str, member: &str) -> Option<String> {
    let target = format!("{region} --member {member}");
    let join = format!("cluster-cli join ADDRESS {} --token TOKEN", member_options(region, member));
    Some(match code {
        ProblemCode::NodeUnreachable => format!(
            "Start the node, or check the network with `cluster-cli doctor`. If it is lost for good, replace it with \
             `{join} --replace NODE`, or remove it with `cluster-cli leave {target}`."
        ),
        ProblemCode::MemberWithoutNode => {
            format!("Run `{join}` on its machine, or remove the member with `cluster-cli leave {target}`.")
        }
        ProblemCode::RegionCordoned => format!("After its maintenance, run `cluster-cli uncordon {target}`."),
        ProblemCode::RegionLeaving => format!("Keep the node running until `cluster-cli leave {target}` returns."),
        ProblemCode::RegionBackfilling => {
            "No action is needed. The member becomes ready when it has fetched the existing blobs.".to_owned()
        }
        ProblemCode::NoQuorum => {
            "Restore the nodes or the network. If their addresses have changed, set `peer.via`. If most voters are \
             lost for good, see `cluster-cli recover --help`."
                .to_owned()
        }
        ProblemCode::QuorumContactLost => "Restore contact with a majority of the voting nodes.".to_owned(),
        ProblemCode::StateCorrupt => {
            "Check the metadata disk. Restore a backup only if this is the only node.".to_owned()
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{received, response, stop};
    use crate::problems::health_problems;

    #[test]
    fn remedy_for_a_member_never_removes_its_region() {
        let mut response = response("paris: paris* paris-2*; oslo: oslo*");
        stop(&mut response, "paris");
        stop(&mut response, "oslo");
        let problems = health_problems(&received(response));
        assert!(remedy_for(&problems[0]).1.ends_with("`cluster-cli leave paris --member paris`."));
        assert_eq!(remedy_for(&problems[1]).1, ProblemCode::NodeUnreachable.definition().next_step);
    }

    #[test]
    fn corrupt_sibling_of_a_single_region_needs_no_restore() {
        let region = Some("paris".to_owned());
        let member = Some("paris-2".to_owned());
        let problem = Problem { code: "state_corrupt".to_owned(), region, member, message: String::new() };
        assert!(remedy_for(&problem).1.ends_with("only if this is the only node."));
    }
}
