//! Executes the events of a plan: faults, membership changes and leadership transfers.

mod leases;
mod sites;

use std::time::Duration;

use consensus::Origin;
use state::command::{Command, ConsensusChange};
use tokio::time::{Instant, sleep};

use crate::clients::Clients;
use crate::disk::Health;
use crate::host::{BootstrapMode, Host};
use crate::machine::Freeze;
use crate::plan::{Event, LEADER, ScheduledEvent};
use crate::run::World;

/// How long a host can still send after it has stopped receiving. Shorter than the election timeout.
const SEND_ONLY_TIME: Duration = Duration::from_millis(200);
/// Time for in-flight writes to reach every node.
const REPLICATION_TIME: Duration = Duration::from_millis(150);

impl World {
    /// Executes one event. A temporary fault is reverted before this returns.
    pub(crate) async fn execute(&self, planned: &ScheduledEvent, clients: &Clients<'_>) {
        let ScheduledEvent { duration_ms, event, at_ms: _ } = *planned;
        let duration = Duration::from_millis(duration_ms);
        match event {
            Event::Crash { host, persisted_percent } => {
                self.disks.cut_power(self.host(host).drive(), persisted_percent)
            }
            Event::Revert { host } => self.revert(self.host(host), duration).await,
            Event::CorruptLog { host } => self.corrupt_log(self.host(host)),
            Event::CrashAfterSteps { host, steps } => self.disks.fail_after(self.host(host).drive(), steps),
            Event::FailSyncs { host } => self.fail_syncs(self.host(host), duration).await,
            Event::BlockLink { from, to } => {
                let link = (self.host(from).number(), self.host(to).number());
                self.partition(duration, |a, b| (a, b) == link).await;
            }
            Event::Isolate { host } => {
                let host = self.host(host).number();
                self.partition(duration, |a, b| a == host || b == host).await;
            }
            Event::IsolateInboundFirst { host } => self.isolate_inbound_first(self.host(host).number(), duration).await,
            Event::AbandonLeader { crash_after_ms } => {
                let write_pause = Duration::from_millis(crash_after_ms);
                self.abandon_leader(write_pause, duration.max(Duration::from_secs(1)), clients).await;
            }
            Event::Partition { sides } => self.partition(duration, |a, b| (sides >> a) & 1 != (sides >> b) & 1).await,
            Event::DegradeNetwork { loss_percent, delay_ms_max } => {
                self.network.set_conditions(loss_percent, delay_ms_max);
                sleep(duration).await;
                self.network.set_conditions(0, 4);
            }
            Event::TransferLeadership { host } => self.transfer_leadership(host).await,
            Event::Join { host } => self.join(self.host(host)).await,
            Event::Remove { host } => self.remove(self.host(host)).await,
            Event::StopZone { host } => self.stop_zone(self.host(host), duration).await,
            Event::IsolateZone { host } => self.isolate_zone(self.host(host), duration).await,
            Event::IsolateRegion { host } => self.isolate_region(self.host(host), duration).await,
            Event::CrashLeaderInVoterChange => self.crash_leader_in_voter_change(duration).await,
            Event::IsolatePair { hosts } => self.isolate_pair(hosts, duration).await,
            Event::DelayLink { from, to, delay_ms } => {
                self.delay(duration, delay_ms, &[(self.host(from).number(), self.host(to).number())]).await;
            }
            Event::DelayAllLinks { delay_ms } => self.delay(duration, delay_ms, &self.links(|_, _| true)).await,
            Event::Freeze { host, kind } => {
                let _frozen = self.host(host).machine().freeze(kind);
                sleep(duration).await;
            }
            Event::PauseInRead { host } => clients.read_with_pause(self.host(host), duration).await,
            Event::StepWallClock { host, by_ms } => self.host(host).machine().step_wall_clock(by_ms),
            Event::StallDisk { host } => self.host(host).machine().stall_disk(duration),
            Event::Restart { host, is_graceful } => self.restart(self.host(host), is_graceful).await,
            Event::Stop { host, is_graceful } => self.stop(self.host(host), is_graceful, duration).await,
            Event::Reconfigure { host, profile, leases } => {
                self.host(host).reconfigure(profile, leases);
                self.restart(self.host(host), false).await;
            }
            Event::ExcludeFromLeases { host } => self.exclude_from_leases(self.host(host), duration).await,
            Event::SetTiming(timing) => self.change_settings(ConsensusChange::SetTiming(timing)).await,
            Event::Write { host } => _ = clients.write(self.host(host)).await,
            Event::WriteAtLeader => self.write_at_leader(duration, clients).await,
            Event::ExpectOneDelay => self.expect_one_delay(duration, clients).await,
            Event::ExpectNoDelay => self.expect_no_delay(duration, clients).await,
            Event::ExpectStableWrites => self.expect_stable_writes(duration, clients).await,
            Event::PinLeader { host } => self.pin_leader(self.host(host)).await,
            Event::ExpectLeases => self.expect_leases(duration).await,
            Event::ExpectExclusiveLeaderLease => self.expect_exclusive_leader_lease(duration).await,
            Event::RacePromotions => clients.race_promotions(self.host(LEADER), duration).await,
        }
    }

    async fn pin_leader(&self, host: &Host) {
        let Some(region) = host.inspect(|handle| handle.reads.region()) else { return };
        self.change_settings(ConsensusChange::SetLeader(state::rows::LeaderPlacement::Pinned(region))).await;
    }

    async fn expect_stable_writes(&self, duration: Duration, clients: &Clients<'_>) {
        let end = Instant::now() + duration;
        let term = || self.host(LEADER).inspect(|handle| handle.reads.quorum().term);
        let before = term();
        for host in &self.hosts[..usize::from(self.plan.hosts)] {
            if !matches!(tokio::time::timeout(Duration::from_secs(1), clients.write(host)).await, Ok(Some(_))) {
                self.verdict.fail(&self.trace, format!("host {} takes no writes", host.number()));
            }
        }
        tokio::time::sleep_until(end).await;
        if term() != before {
            self.verdict.fail(&self.trace, "leadership moved again".to_owned());
        }
    }

    async fn isolate_inbound_first(&self, host: u16, duration: Duration) {
        self.partition(SEND_ONLY_TIME, |_, to| to == host).await;
        // Long enough for the host's requests to time out, and for the other nodes to continue without it.
        self.partition(duration.max(Duration::from_millis(2_500)), |a, b| a == host || b == host).await;
    }

    async fn isolate_pair(&self, hosts: [u16; 2], duration: Duration) {
        let pair = hosts.map(|host| self.host(host).number());
        self.partition(duration, |a, b| pair.contains(&a) != pair.contains(&b)).await;
    }

    /// See [`Event::CrashLeaderInVoterChange`].
    async fn crash_leader_in_voter_change(&self, within: Duration) {
        let deadline = Instant::now() + within;
        let voters = || self.host(LEADER).handle().map(|handle| handle.voters());
        let before = voters();
        while Instant::now() < deadline {
            if voters().is_some_and(|current| Some(current) != before) {
                return self.disks.cut_power(self.host(LEADER).drive(), 0);
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    async fn fail_syncs(&self, host: &Host, duration: Duration) {
        let drive = host.drive();
        self.disks.set_health(drive, Health::FailsSyncs);
        sleep(duration).await;
        self.disks.set_health(drive, Health::Healthy);
    }

    fn corrupt_log(&self, host: &Host) {
        self.corrupted_hosts.borrow_mut().insert(host.number());
        self.disks.cut_power(host.drive(), 100);
        if let Err(error) = host.corrupt_log_entry(&self.rng) {
            self.trace.log(&format!("failed to corrupt a log entry on host {}: {error}", host.number()));
        }
    }

    async fn revert(&self, host: &Host, after: Duration) {
        let snapshot = host.capture();
        sleep(after).await;
        self.disks.cut_power(host.drive(), 0);
        host.revert(&snapshot);
    }

    async fn restart(&self, host: &Host, is_graceful: bool) {
        let drive = host.drive();
        if is_graceful {
            host.call(|handle| async move {
                handle.return_read_lease().await;
                handle.shutdown().await;
            })
            .await;
        }
        self.quick_restarts.borrow_mut().insert(host.number());
        self.disks.cut_power(drive, 100);
    }

    async fn stop(&self, host: &Host, is_graceful: bool, downtime: Duration) {
        self.restart(host, is_graceful).await;
        // The pause postpones the start.
        let _frozen = host.machine().freeze(Freeze::Pause);
        sleep(downtime).await;
    }

    async fn exclude_from_leases(&self, host: &Host, duration: Duration) {
        let Some(member) = host.handle().map(|handle| handle.identity().member) else { return };
        self.change_settings(ConsensusChange::SetLeaseExcluded { member, excluded: true }).await;
        sleep(duration).await;
        self.change_settings(ConsensusChange::SetLeaseExcluded { member, excluded: false }).await;
    }

    async fn change_settings(&self, change: ConsensusChange) {
        let result = self.host(LEADER).propose(Origin::new("operator"), Command::Consensus(change)).await;
        self.trace.log(&format!("{change:?}: {result:?}"));
    }

    /// See [`Event::AbandonLeader`].
    async fn abandon_leader(&self, write_pause: Duration, duration: Duration, clients: &Clients<'_>) {
        let leader = self.host(LEADER).number();
        let others: Vec<&Host> =
            self.hosts.iter().filter(|host| host.number() != leader && host.handle().is_some()).collect();
        let (partitioned, crashing) = others.split_at(others.len() / 2);
        clients.writes_paused_until.set(Some(Instant::now() + REPLICATION_TIME + write_pause));
        sleep(REPLICATION_TIME).await;
        let is_leader_link = |a: u16, b: u16, hosts: &[&Host]| {
            hosts.iter().any(|host| (a, b) == (leader, host.number()) || (b, a) == (leader, host.number()))
        };
        let crash = async {
            sleep(write_pause).await;
            crashing.iter().for_each(|host| self.disks.cut_power(host.drive(), 100));
            self.partition(duration, |a, b| is_leader_link(a, b, crashing)).await;
        };
        tokio::join!(self.partition(write_pause + duration, |a, b| is_leader_link(a, b, partitioned)), crash);
    }

    fn links(&self, is_selected: impl Fn(u16, u16) -> bool) -> Vec<(u16, u16)> {
        let numbers = || self.hosts.iter().map(Host::number);
        let links = numbers().flat_map(|from| numbers().map(move |to| (from, to)));
        links.filter(|(from, to)| from != to && is_selected(*from, *to)).collect()
    }

    async fn delay(&self, duration: Duration, delay_ms: u64, links: &[(u16, u16)]) {
        links.iter().for_each(|(from, to)| self.network.delay_link(*from, *to, Duration::from_millis(delay_ms)));
        sleep(duration).await;
        links.iter().for_each(|(from, to)| self.network.delay_link(*from, *to, Duration::ZERO));
    }

    async fn partition(&self, duration: Duration, is_blocked: impl Fn(u16, u16) -> bool) {
        let links = self.links(is_blocked);
        links.iter().for_each(|(from, to)| self.network.block_link(*from, *to));
        sleep(duration).await;
        links.iter().for_each(|(from, to)| self.network.unblock_link(*from, *to));
    }

    async fn join(&self, host: &Host) {
        self.admit(host).await;
        // The new member then holds a lease and counts towards durability.
        while self.plan.has_siblings() && self.finish_backfill(host).await.is_err() {
            sleep(Duration::from_millis(300)).await;
        }
    }

    /// Joins an empty host through a random peer, and retries until it succeeds.
    async fn admit(&self, host: &Host) {
        while host.node().is_none() {
            // An interrupted attempt may already have made the host a member.
            self.start(host).await;
            if host.node().is_some() {
                return;
            }
            let bootstrap = BootstrapMode::Join { peer: self.rng.pick(&self.hosts).number(), replace: None };
            if let Err(error) = host.bootstrap(bootstrap).await {
                self.trace.log(&format!("host {} failed to join: {error}", host.number()));
                sleep(Duration::from_millis(300)).await;
            }
        }
    }

    /// Force-removes the host's member.
    async fn remove(&self, host: &Host) {
        let Some(member) = host.handle().map(|handle| handle.identity().member) else { return };
        let proposer = if self.rng.percent(50) { self.host(LEADER) } else { self.rng.pick(&self.hosts) };
        // Plans with siblings rely on the removal, which a host that has not joined cannot propose.
        let proposer = if self.plan.has_siblings() && proposer.node().is_none() { self.host(LEADER) } else { proposer };
        let origin = Origin::new("operator");
        let result = proposer.propose(origin, Command::RemoveMember { member, force: true }).await;
        self.trace.log(&format!("removal of member {member}: {result:?}"));
    }

    async fn transfer_leadership(&self, to: u16) {
        let Some(to) = self.host(to).handle().map(|handle| handle.identity().node) else { return };
        let result = self.host(LEADER).call(|handle| async move { handle.transfer_leadership(Some(to)).await }).await;
        self.trace.log(&format!("leadership transfer to node {to}: {result:?}"));
    }
}
