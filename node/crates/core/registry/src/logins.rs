//! Collects failed logins and the logins of robots in memory, and reports them periodically.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use consensus::Origin;
use domain::Revision;
use parking_lot::Mutex;
use runtime::{Tasks, clock};
use state::command::{AuthChange, Command, IdentityChange, LoginFailures};
use state::rows::RobotUses;
use tracing::debug;

use crate::read::MetadataClient;

/// Maximum accounts per report. Failures of further accounts are summed into one entry.
const ACCOUNTS_MAX: usize = 99;
/// Failed logins add at most one Raft log entry per interval, however many there are.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// A node reports one login of a robot's secret in this time.
const USE_RESOLUTION_MS: u64 = 10 * 60_000;
/// How long a robot's login waits for a quorum.
const USE_AGE_MS_MAX: u64 = 86_400_000;

/// The account name and the client address.
type Account = (String, String);

/// Failure counts since the last report.
#[derive(Clone, Default)]
pub(crate) struct FailedLogins(Arc<Mutex<BTreeMap<Account, u64>>>);

impl FailedLogins {
    /// `name` is empty for an unknown account.
    pub(crate) fn record(&self, name: &str, address: &str) {
        let mut counts = self.0.lock();
        let account = (name.to_owned(), address.to_owned());
        let account =
            if counts.len() < ACCOUNTS_MAX || counts.contains_key(&account) { account } else { Account::default() };
        *counts.entry(account).or_default() += 1;
    }

    /// Reports until shutdown.
    pub(crate) async fn run(self, metadata: MetadataClient, tasks: Tasks) {
        loop {
            tokio::select! {
                () = tasks.cancelled() => return,
                () = tokio::time::sleep(REPORT_INTERVAL) => {}
            }
            let counts = std::mem::take(&mut *self.0.lock());
            if counts.is_empty() {
                continue;
            }
            let to_entry = |((name, address), count): (&Account, &u64)| LoginFailures {
                name: name.clone(),
                address: address.clone(),
                count: *count,
            };
            let failures = Command::Auth(AuthChange::FailedLogins(counts.iter().map(to_entry).collect()));
            if let Err(error) = metadata.writes.propose(Origin::system(), failures).await {
                debug!(%error, "could not report failed logins; will retry");
                let mut pending = self.0.lock();
                for (account, count) in counts {
                    let account = if pending.len() < ACCOUNTS_MAX { account } else { Account::default() };
                    *pending.entry(account).or_default() += count;
                }
            }
        }
    }
}

#[derive(Default)]
struct RobotLogin {
    at_ms: u64,
    is_reported: bool,
}

/// The recent logins of robots on this node, by name and generation.
#[derive(Clone, Default)]
pub(crate) struct RobotLogins(Arc<Mutex<BTreeMap<(String, Revision), RobotLogin>>>);

impl RobotLogins {
    pub(crate) fn record(&self, name: &str, generation: Revision) {
        let at_ms = clock::wall_ms();
        let mut logins = self.0.lock();
        let login = logins.entry((name.to_owned(), generation)).or_default();
        if at_ms.abs_diff(login.at_ms) >= USE_RESOLUTION_MS {
            *login = RobotLogin { at_ms, is_reported: false };
        }
    }

    pub(crate) fn add_to(&self, name: &str, uses: &mut RobotUses) {
        let key = |generation| (name.to_owned(), Revision(generation));
        for ((_, generation), login) in self.0.lock().range(key(0)..key(u64::MAX)) {
            uses.record(*generation, login.at_ms);
        }
    }

    fn unreported(&self) -> Vec<(String, Revision, u64)> {
        let now_ms = clock::wall_ms();
        let mut logins = self.0.lock();
        logins.retain(|_, login| now_ms.abs_diff(login.at_ms) < USE_AGE_MS_MAX);
        let unreported = logins.iter().filter(|(_, login)| !login.is_reported);
        unreported.map(|((name, generation), login)| (name.clone(), *generation, login.at_ms)).collect()
    }

    /// Reports until shutdown.
    pub(crate) fn start(metadata: &MetadataClient, tasks: &Tasks) -> RobotLogins {
        let logins = RobotLogins::default();
        tasks.supervise("robot logins", {
            let logins = logins.clone();
            let metadata = metadata.clone();
            let tasks = tasks.clone();
            move || logins.clone().run(metadata.clone(), tasks.clone())
        });
        logins
    }

    async fn run(self, metadata: MetadataClient, tasks: Tasks) {
        while tasks.token().run_until_cancelled(tokio::time::sleep(REPORT_INTERVAL)).await.is_some() {
            for batch in self.unreported().chunks(RobotUses::BATCH_MAX) {
                let report = Command::Auth(AuthChange::Identity(IdentityChange::RecordRobotUses(batch.to_vec())));
                if let Err(error) = metadata.writes.propose(Origin::system(), report).await {
                    debug!(%error, "could not report the logins of robots; will retry");
                    break;
                }
                for (name, generation, at_ms) in batch {
                    let key = (name.clone(), *generation);
                    self.0.lock().entry(key).and_modify(|login| login.is_reported = login.at_ms == *at_ms);
                }
            }
        }
    }
}
