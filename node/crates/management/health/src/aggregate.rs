//! Derives the status of each region from its members, so that a client that knows only regions sees a true summary.

use proto::admin::{ClusterStatusResponse, MemberStatus, RegionMember, RegionState, RegionStatus};

/// A region has the first of these states that one of its members has.
const STATES: [RegionState; 4] =
    [RegionState::Ready, RegionState::Backfilling, RegionState::Joining, RegionState::Leaving];

/// Sets every field of a region that `RegionMember` also has, except `id` and `name`, and the list of regions that are
/// excluded from read leases. Call it once the members and the answers of their nodes are complete.
pub fn summarize_regions(response: &mut ClusterStatusResponse) {
    for region in &mut response.regions {
        summarize_states(region, &response.members);
        summarize_figures(region);
    }
    if let Some(settings) = &mut response.consensus {
        let excluded = response.regions.iter().filter(|region| is_true_of_all(region, |member| member.lease_excluded));
        settings.lease_excluded = excluded.map(|region| region.id).collect();
    }
}

fn is_true_of_all(region: &RegionStatus, condition: fn(&RegionMember) -> bool) -> bool {
    !region.members.is_empty() && region.members.iter().all(condition)
}

fn summarize_states(region: &mut RegionStatus, nodes: &[MemberStatus]) {
    let state = STATES.into_iter().find(|state| region.members.iter().any(|member| member.state() == *state));
    region.state = state.unwrap_or(RegionState::Unspecified).into();
    region.cordoned = is_true_of_all(region, |member| member.cordoned);
    region.paused = is_true_of_all(region, |member| member.paused);
    let is_down = |id: u32| !nodes.iter().any(|node| node.member == id && node.status.is_some());
    let members = region.members.iter();
    let best = members.min_by_key(|member| (is_down(member.id), member.state() != RegionState::Ready, member.cordoned));
    region.registry_url = best.map(|member| member.registry_url.clone()).unwrap_or_default();
}

fn summarize_figures(region: &mut RegionStatus) {
    let members = &region.members;
    let largest = |figure: fn(&RegionMember) -> u64| members.iter().map(figure).max().unwrap_or(0);
    region.backlog_blobs = largest(|member| member.backlog_blobs);
    region.backlog_bytes = largest(|member| member.backlog_bytes);
    region.lag_ms = largest(|member| member.lag_ms);
    region.backfill_blobs_total = largest(|member| member.backfill_blobs_total);
    region.backfill_bytes_total = largest(|member| member.backfill_bytes_total);
    region.lost_blobs = largest(|member| member.lost_blobs);
    region.lost_bytes = largest(|member| member.lost_bytes);
    region.alone_blobs = largest(|member| member.alone_blobs);
    region.alone_bytes = largest(|member| member.alone_bytes);
    let worst = members.iter().max_by_key(|member| member.lost_blobs);
    region.lost = worst.map(|member| member.lost.clone()).unwrap_or_default();
    // The decommission of one member says nothing about a region that stays.
    let progress = members.iter().map(|member| member.leaving_permille).max();
    region.leaving_permille = progress.filter(|_| region.state() == RegionState::Leaving).unwrap_or(0);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{response, stop};

    fn summary(change: impl FnOnce(&mut [RegionMember])) -> (RegionStatus, Vec<u32>) {
        let mut response = response("paris: paris-1* paris-2*");
        change(&mut response.regions[0].members);
        summarize_regions(&mut response);
        (response.regions.remove(0), response.consensus.unwrap().lease_excluded)
    }

    #[test]
    fn region_is_ready_if_any_member_is() {
        let (region, _) = summary(|members| {
            members[0].set_state(RegionState::Leaving);
            members[0].leaving_permille = 500;
        });
        assert_eq!((region.state(), region.leaving_permille), (RegionState::Ready, 0));
    }

    #[test]
    fn region_has_the_largest_backlog() {
        let (region, _) = summary(|members| {
            members[0].backlog_blobs = 2;
            members[1].backlog_blobs = 7;
        });
        assert_eq!(region.backlog_blobs, 7);
    }

    #[test]
    fn region_is_cordoned_paused_or_excluded_only_if_every_member_is() {
        let flags = |count: usize| {
            let (region, excluded) = summary(|members| {
                for member in &mut members[..count] {
                    member.cordoned = true;
                    member.paused = true;
                    member.lease_excluded = true;
                }
            });
            [region.cordoned, region.paused, excluded == [1]]
        };
        assert_eq!([flags(1), flags(2)], [[false; 3], [true; 3]]);
    }

    #[test]
    fn registry_url_is_that_of_a_member_that_serves() {
        let mut response = response("paris: paris-1* paris-2* paris-3*");
        stop(&mut response, "paris-1");
        response.regions[0].members[1].cordoned = true;
        summarize_regions(&mut response);
        assert_eq!(response.regions[0].registry_url, "https://paris-3");
    }
}
