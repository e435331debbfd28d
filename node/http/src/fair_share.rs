//! Divides a pool fairly among accounts and addresses. The more permits one of them holds, the more it must leave free.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use domain::fair_share::Client;
use state::access::AccessControl;

/// An account leaves at most this many permits for others, so that one rollout can use most of a large pool.
const ACCOUNT_RESERVE_MAX: usize = 256;
/// The same for an address, and for all anonymous clients together.
const ADDRESS_RESERVE_MAX: usize = 512;
/// With more free permits than this, no reserve can exclude a client.
const ALL_RESERVES_MAX: usize = ACCOUNT_RESERVE_MAX + 2 * ADDRESS_RESERVE_MAX;

/// The account that a request counts against, regardless of its address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Account {
    /// The registry requires no login, so only addresses tell clients apart.
    Open,
    /// All clients that have not logged in.
    Anonymous,
    /// A user together with the user's robots, or a robot without a user.
    Named(Arc<str>),
}

/// An account at one address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Holder {
    pub(super) account: Account,
    pub(super) address: Client,
}

/// The unit of fair queueing and of rate limits: an account, or the address of a client that has none.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Tenant {
    Account(Arc<str>),
    Address(Client),
}

impl Holder {
    pub(super) fn tenant(&self) -> Tenant {
        match &self.account {
            Account::Named(name) => Tenant::Account(name.clone()),
            Account::Open | Account::Anonymous => Tenant::Address(self.address.clone()),
        }
    }

    pub(super) fn new(client: &auth::Client, access: &AccessControl, address: Client) -> Holder {
        let account = match client {
            auth::Client::Unrestricted => Account::Open,
            auth::Client::Anonymous(_) | auth::Client::Network(_) => Account::Anonymous,
            auth::Client::Authenticated { name, .. } => Account::Named(access.owner_of(name).unwrap_or(name).into()),
        };
        Holder { account, address }
    }
}

impl From<Client> for Holder {
    fn from(address: Client) -> Holder {
        Holder { account: Account::Open, address }
    }
}

/// The permit counts of one pool.
#[derive(Debug, Default)]
pub(super) struct Shares {
    pub(super) max: usize,
    taken: usize,
    /// Leaves out [`Account::Open`], which has no share of its own.
    accounts: HashMap<Account, usize>,
    holders: HashMap<Holder, usize>,
}

impl Shares {
    pub(super) fn taken(&self) -> usize {
        self.taken
    }

    pub(super) fn is_full(&self) -> bool {
        self.taken >= self.max
    }

    /// Whether anonymous clients have used up their common share, whatever their addresses.
    pub(super) fn is_closed_to_anonymous(&self) -> bool {
        self.available_to_anonymous() == 0
    }

    fn available_to_anonymous(&self) -> usize {
        available(self.max.saturating_sub(self.taken), self.accounts.get(&Account::Anonymous), 4, ADDRESS_RESERVE_MAX)
    }

    pub(super) fn admits(&self, holder: &Holder) -> bool {
        let free = self.max.saturating_sub(self.taken);
        if free > ALL_RESERVES_MAX {
            return true;
        }
        let by_account = || self.accounts.get(&holder.account);
        let (for_account, address_leaves_one_in) = match holder.account {
            Account::Open => (free, 8),
            Account::Anonymous => (self.available_to_anonymous(), 4),
            Account::Named(_) => (available(free, by_account(), 16, ACCOUNT_RESERVE_MAX), 8),
        };
        available(for_account, self.holders.get(holder), address_leaves_one_in, ADDRESS_RESERVE_MAX) > 0
    }

    pub(super) fn take(&mut self, holder: &Holder) {
        self.taken += 1;
        if holder.account != Account::Open {
            *self.accounts.entry(holder.account.clone()).or_default() += 1;
        }
        *self.holders.entry(holder.clone()).or_default() += 1;
    }

    pub(super) fn release(&mut self, holder: &Holder) {
        self.taken -= 1;
        if holder.account != Account::Open {
            decrement(&mut self.accounts, &holder.account);
        }
        decrement(&mut self.holders, holder);
    }
}

/// How many free permits an account or address may still take. It must leave a fraction of the permits that others do
/// not hold, up to `reserve_max`.
fn available(free: usize, held: Option<&usize>, leaves_one_in: usize, reserve_max: usize) -> usize {
    let reserve = (free + held.unwrap_or(&0)) / leaves_one_in;
    free.saturating_sub(reserve.min(reserve_max))
}

fn decrement<K: Eq + Hash>(counts: &mut HashMap<K, usize>, key: &K) {
    match counts.get_mut(key) {
        Some(count @ 2..) => *count -= 1,
        _ => drop(counts.remove(key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(account: &Account, address: u8) -> Holder {
        Holder { account: account.clone(), address: Client::from_address([192, 0, 2, address].into()) }
    }

    fn fill(shares: &mut Shares, holder: &Holder) -> usize {
        (0..shares.max).filter(|_| shares.admits(holder).then(|| shares.take(holder)).is_some()).count()
    }

    #[test]
    fn each_address_leaves_permits_for_the_next() {
        let mut shares = Shares { max: 1024, ..Shares::default() };
        assert_eq!([1, 2, 3].map(|address| fill(&mut shares, &holder(&Account::Open, address))), [896, 112, 14]);
        shares.release(&holder(&Account::Open, 1));
        assert!(!shares.admits(&holder(&Account::Open, 1)), "a freed permit goes to a client that holds fewer");
    }

    #[test]
    fn one_address_can_use_most_of_a_large_pool() {
        let accounts = [Account::Open, Account::Anonymous, Account::Named("ada".into())];
        let taken =
            accounts.map(|account| fill(&mut Shares { max: 17_000, ..Shares::default() }, &holder(&account, 1)));
        assert_eq!(taken, [16_488, 15_976, 16_232]);
    }

    #[test]
    fn account_cannot_fill_a_pool_from_many_addresses() {
        for (account, most) in [(Account::Anonymous, 768), (Account::Named("ada".into()), 960)] {
            let mut shares = Shares { max: 1024, ..Shares::default() };
            assert_eq!((0..50).map(|address| fill(&mut shares, &holder(&account, address))).sum::<usize>(), most);
            assert!(shares.admits(&holder(&Account::Named("bob".into()), 0)));
        }
    }
}
