//! Events that observe leases: who holds one, and how long writes wait for them.

use std::time::Duration;

use consensus::{LeaseMode, ReadConsistency};
use tokio::time::{Instant, sleep};

use crate::clients::Clients;
use crate::host::Host;
use crate::plan::LEADER;
use crate::run::World;

/// An upper bound on the network and disk latency of a write, in a cluster without other faults.
const WRITE_TIME_MAX: Duration = Duration::from_millis(80);

impl World {
    /// Waits until every initial member that asks for a lease has one.
    pub(crate) async fn expect_leases(&self, within: Duration) {
        let deadline = Instant::now() + within;
        let lacks_lease = |host: &&Host| {
            let status = host.inspect(|handle| handle.reads.lease_status());
            status.is_none_or(|status| status.mode == LeaseMode::All && !status.is_held)
        };
        while let Some(host) = self.hosts[..usize::from(self.plan.hosts)].iter().find(lacks_lease) {
            if Instant::now() >= deadline {
                let status = self.host(LEADER).inspect(|handle| handle.reads.lease_status().members);
                let violation = format!("host {} got no lease; the leader reports {status:?}", host.number());
                return self.verdict.fail(&self.trace, violation);
            }
            sleep(Duration::from_millis(20)).await;
        }
        // A process uses its lease only after its first read index.
        for host in &self.hosts {
            host.call(|handle| async move { drop(handle.view(ReadConsistency::Linearizable, None).await) }).await;
        }
    }

    /// Writes through the newest leader. Abandons a write when the leader changes.
    pub(super) async fn write_at_leader(&self, duration: Duration, clients: &Clients<'_>) {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            let leader = self.host(LEADER);
            let replaced = async {
                while self.host(LEADER).number() == leader.number() {
                    sleep(Duration::from_millis(20)).await;
                }
            };
            tokio::select! {
                biased;
                _ = clients.write(leader) => sleep(self.rng.millis(20..150)).await,
                () = replaced => {}
            }
        }
    }

    /// See [`crate::plan::Event::ExpectOneDelay`].
    pub(super) async fn expect_one_delay(&self, duration: Duration, clients: &Clients<'_>) {
        let (leader, end) = (self.host(LEADER), Instant::now() + duration);
        let lease = leader.inspect(|handle| handle.reads.lease_status().duration).unwrap_or_default();
        let fail = |violation| self.verdict.fail(&self.trace, violation);
        let mut delays = Vec::new();
        while Instant::now() < end {
            let started = Instant::now();
            match tokio::time::timeout(lease + WRITE_TIME_MAX, clients.write(leader)).await {
                Ok(Some(_)) => delays.extend(Some(started.elapsed()).filter(|time| *time > WRITE_TIME_MAX)),
                Ok(None) => return fail("a write failed because of one failed lease holder".to_owned()),
                Err(_) => return fail(format!("a write waited longer than one lease of {lease:?}")),
            }
            sleep(lease / 6).await;
        }
        if delays.is_empty() {
            fail("no write waited for the failed lease holder".to_owned());
        } else if delays.len() > 1 {
            fail(format!("a failed lease holder delayed several writes: {delays:?}"));
        }
    }

    /// See [`crate::plan::Event::ExpectNoDelay`].
    pub(super) async fn expect_no_delay(&self, duration: Duration, clients: &Clients<'_>) {
        let leader = self.host(LEADER);
        let end = Instant::now() + duration;
        let fail = |violation| self.verdict.fail(&self.trace, violation);
        while Instant::now() < end {
            let started = Instant::now();
            if clients.write(leader).await.is_none() {
                return fail("a write failed".to_owned());
            }
            if started.elapsed() > WRITE_TIME_MAX {
                return fail(format!("a write was delayed: it took {:?}", started.elapsed()));
            }
            sleep(self.rng.millis(20..150)).await;
        }
    }

    /// See [`crate::plan::Event::ExpectExclusiveLeaderLease`].
    pub(super) async fn expect_exclusive_leader_lease(&self, duration: Duration) {
        let (old, end) = (self.host(LEADER), Instant::now() + duration);
        let has_leader_lease =
            || old.inspect(|handle| handle.reads.lease_status().is_held && !handle.reads.holds_read_lease());
        while Instant::now() < end {
            let new = self.host(LEADER).number();
            if new != old.number() && has_leader_lease() == Some(true) {
                let violation = format!("host {new} was elected during the leader lease of host {}", old.number());
                return self.verdict.fail(&self.trace, violation);
            }
            sleep(Duration::from_millis(10)).await;
        }
    }
}
