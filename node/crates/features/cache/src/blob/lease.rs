//! The leader's table of which node downloads which blob. It lives in memory, because a lost lease costs only a second
//! download. Holders renew their leases, which also fills the table of a new leader.

use std::collections::HashMap;
use std::time::Duration;

use proto::cache::LeaseHolder;
use runtime::clock::Instant;

pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// Only frees memory. A node that cannot follow the holder takes its lease over immediately.
const EXPIRY: Duration = Duration::from_secs(30);
/// Further leases are granted without being remembered.
const LEASES_MAX: usize = 16_384;

#[derive(Default)]
pub(super) struct LeaseTable {
    leases: HashMap<String, (LeaseHolder, Instant)>,
}

impl LeaseTable {
    /// Returns the holder, which is `requester` if the lease was free, its own, or had the id `replaces`.
    pub(super) fn acquire(
        &mut self,
        key: String,
        requester: LeaseHolder,
        replaces: Option<u64>,
        now: Instant,
    ) -> LeaseHolder {
        if let Some((holder, expiry)) = self.leases.get(&key)
            && now < *expiry
            && holder.id != requester.id
            && Some(holder.id) != replaces
        {
            return holder.clone();
        }
        self.leases.remove(&key);
        if self.leases.len() >= LEASES_MAX {
            self.leases.retain(|_, (_, expiry)| now < *expiry);
        }
        if self.leases.len() < LEASES_MAX {
            self.leases.insert(key, (requester.clone(), now + EXPIRY));
        }
        requester
    }

    pub(super) fn release(&mut self, key: &str, id: u64) {
        if self.leases.get(key).is_some_and(|(holder, _)| holder.id == id) {
            self.leases.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use runtime::clock;

    use super::*;

    fn acquire(table: &mut LeaseTable, id: u64, replaces: Option<u64>, now: Instant) -> u64 {
        table.acquire("blob".to_owned(), LeaseHolder { id, ..LeaseHolder::default() }, replaces, now).id
    }

    #[test]
    fn only_one_follower_takes_over_from_a_lost_holder() {
        let (mut table, now) = (LeaseTable::default(), clock::now());
        let requests = [(1, None), (2, None), (2, Some(1)), (3, Some(1)), (1, None)];
        assert_eq!(requests.map(|(id, replaces)| acquire(&mut table, id, replaces, now)), [1, 1, 2, 2, 2]);
    }

    #[test]
    fn lease_expires_unless_renewed() {
        let (mut table, now) = (LeaseTable::default(), clock::now());
        let requests = [(1, now), (1, now + EXPIRY / 2), (2, now + EXPIRY), (2, now + EXPIRY * 2)];
        assert_eq!(requests.map(|(id, at)| acquire(&mut table, id, None, at)), [1, 1, 1, 2]);
    }

    #[test]
    fn only_the_holder_releases_a_lease() {
        let (mut table, now) = (LeaseTable::default(), clock::now());
        acquire(&mut table, 1, None, now);
        for (releaser, holder) in [(2, 1), (1, 3)] {
            table.release("blob", releaser);
            assert_eq!(acquire(&mut table, 3, None, now), holder);
        }
    }

    #[test]
    fn table_is_bounded() {
        let (mut table, now) = (LeaseTable::default(), clock::now());
        for key in 0..LEASES_MAX {
            table.acquire(key.to_string(), LeaseHolder::default(), None, now);
        }
        assert_eq!((acquire(&mut table, 1, None, now), table.leases.len()), (1, LEASES_MAX));
        assert_eq!((acquire(&mut table, 2, None, now + EXPIRY), table.leases.len()), (2, 1));
    }
}
