//! Counts failed logins in memory and periodically writes them to the audit log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use consensus::Origin;
use parking_lot::Mutex;
use runtime::Tasks;
use state::command::{AuthChange, Command, LoginFailures};
use tracing::debug;

use crate::read::MetadataClient;

/// Maximum accounts per report. Failures of further accounts are summed into one entry.
const ACCOUNTS_MAX: usize = 99;
/// Failed logins add at most one Raft log entry per interval, however many there are.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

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
