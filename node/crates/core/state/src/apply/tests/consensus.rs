//! Tests of the settings for read leases, Raft timing and leader placement.

use domain::{MemberId, NodeId, RegionId};

use super::fixture::Fixture;
use crate::command::{Command, ConsensusChange};
use crate::level::LEASE_LEVEL;
use crate::outcome::{InvalidCommand, Refusal};
use crate::rows::{ConsensusSettings, LeaderPlacement, TimingSetting};

fn exclude(member: u32, excluded: bool) -> Command {
    Command::Consensus(ConsensusChange::SetLeaseExcluded { member: MemberId(member), excluded })
}

fn pin(region: u32) -> Command {
    Command::Consensus(ConsensusChange::SetLeader(LeaderPlacement::Pinned(RegionId(region))))
}

fn timing(setting: TimingSetting) -> Command {
    Command::Consensus(ConsensusChange::SetTiming(setting))
}

fn measured(round_trip_ms: u32) -> Command {
    Command::Consensus(ConsensusChange::MeasuredRoundTrip { round_trip_ms })
}

fn remove(member: u32) -> Command {
    Command::RemoveMember { member: MemberId(member), force: true }
}

fn settings_after(commands: impl IntoIterator<Item = Command>) -> ConsensusSettings {
    let mut fixture = Fixture::three_regions();
    commands.into_iter().for_each(|command| fixture.run_ok(command));
    fixture.view().consensus_settings().unwrap()
}

#[test]
fn settings_need_their_format_level() {
    let (needed, active) = (LEASE_LEVEL, LEASE_LEVEL - 1);
    assert_eq!(Fixture::three_regions_at(active).run_refused(pin(2)), Refusal::LevelNotActive { needed, active });
}

#[test]
fn including_a_region_keeps_other_exclusions() {
    let settings = settings_after([exclude(2, true), exclude(3, true), exclude(2, false)]);
    assert_eq!(settings.lease_excluded, [MemberId(3)].into());
}

#[test]
fn measurement_changes_only_automatic_timing() {
    let after = |setting| settings_after([timing(setting), measured(300)]).timing;
    assert_eq!(after(TimingSetting::Auto { round_trip_ms: 0 }), TimingSetting::Auto { round_trip_ms: 300 });
    for setting in [TimingSetting::Unset, TimingSetting::Fixed { round_trip_ms: 150 }] {
        assert_eq!(after(setting), setting);
    }
}

#[test]
fn round_trip_is_capped() {
    let settings = settings_after([timing(TimingSetting::Auto { round_trip_ms: 0 }), measured(u32::MAX)]);
    assert_eq!(settings.timing.round_trip_ms(), Some(TimingSetting::ROUND_TRIP_MS_MAX));
}

#[test]
fn removal_drops_only_that_regions_settings() {
    assert_eq!(settings_after([exclude(2, true), pin(2), remove(2)]), ConsensusSettings::default());
    assert_eq!(settings_after([exclude(2, true), pin(2), remove(3)]), settings_after([exclude(2, true), pin(2)]));
}

#[test]
fn removed_and_unknown_regions_are_refused() {
    let mut fixture = Fixture::three_regions();
    fixture.run_ok(remove(2));
    assert_eq!(fixture.run_refused(pin(2)), InvalidCommand::Leaving(MemberId(2)).into());
    assert_eq!(fixture.run_refused(exclude(9, true)), InvalidCommand::UnknownRegion(RegionId(9)).into());
}

#[test]
fn settings_survive_recovery() {
    let changes = || [exclude(3, true), pin(2), timing(TimingSetting::Fixed { round_trip_ms: 200 })];
    let recover = Command::Recover { node: NodeId(1), incarnation: 2 };
    assert_eq!(settings_after(changes().into_iter().chain([recover])), settings_after(changes()));
}
