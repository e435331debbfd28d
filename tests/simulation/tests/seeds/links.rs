//! Leadership moves off a broken link, and for no lesser reason.

use consensus::Profile;
use simulation::batch::run_isolated;
use simulation::plan::{Event, HOLDER, LEADER, Plan};

#[test]
fn pinned_leader_leaves_a_broken_link_once_and_every_node_writes_within_15_seconds() {
    for (seed, profile) in (1..=6).zip([Profile::Auto, Profile::Lan, Profile::Wan].into_iter().cycle()) {
        let mut plan = Plan::without_faults(if seed % 2 == 0 { 5 } else { 3 }, seed);
        plan.set_profile(profile);
        // The pin would take effect again after six windows.
        plan.settings.iter_mut().for_each(|settings| settings.leader_placement_window_ms = 1_000);
        plan.add(0, 0, Event::PinLeader { host: LEADER });
        let (from, to) = if seed <= 3 { (LEADER, HOLDER) } else { (HOLDER, LEADER) };
        plan.add(1_000, 28_000, Event::BlockLink { from, to });
        plan.add(16_000, 12_000, Event::ExpectStableWrites);
        assert_eq!(run_isolated(&plan, false).violation, None, "{plan:#?}");
    }
}

#[test]
fn follower_that_fails_and_returns_moves_no_leader() {
    let faults = [Event::Isolate { host: HOLDER }, Event::Stop { host: HOLDER, is_graceful: false }];
    for (seed, fault) in (1..=4).zip(faults.into_iter().cycle()) {
        let mut plan = Plan::without_faults(3, seed);
        plan.add(0, 24_000, Event::ExpectStableWrites);
        plan.add(1_000, 6_000 + seed * 300, fault);
        plan.add(12_000, 4_000 + seed * 300, fault);
        assert_eq!(run_isolated(&plan, false).violation, None, "{plan:#?}");
    }
}
