//! Randomness for ids, keys and jitter. Nothing in `apply` may come from here.

use std::cell::RefCell;

use domain::{BirthId, ClusterId, CopyId, RequestId, StoreId};

/// Ids are taken from a stock, for a push needs six of them. Anything longer may be a key, and comes straight from the system.
/// Unit: bytes.
const ID_BYTES_MAX: usize = 16;
const STOCK_BYTES: usize = 512;

thread_local! {
    static STOCK: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Fills `N` random bytes from the operating system.
pub fn bytes<const N: usize>() -> [u8; N] {
    let mut raw = [0; N];
    #[cfg(feature = "simulated")]
    if crate::simulated::ask(|machine| machine.fill(&mut raw)).is_some() {
        return raw;
    }
    let fill = |bytes: &mut [u8]| getrandom::fill(bytes).expect("the operating system gives randomness");
    let take = |stock: &RefCell<Vec<u8>>| {
        let mut stock = stock.borrow_mut();
        if stock.len() < N {
            stock.resize(STOCK_BYTES, 0);
            fill(&mut stock);
        }
        let left = stock.len() - N;
        raw.copy_from_slice(&stock[left..]);
        stock.truncate(left);
    };
    if N > ID_BYTES_MAX || STOCK.try_with(take).is_err() {
        fill(&mut raw);
    }
    raw
}

/// A number in `0..bound`; `bound` at least 1.
pub fn below(bound: u64) -> u64 {
    u64::from_le_bytes(bytes()) % bound.max(1)
}

/// A new request id.
pub fn request_id() -> RequestId {
    RequestId(bytes())
}

/// A new copy id.
pub fn copy_id() -> CopyId {
    CopyId(bytes())
}

/// A new store id.
pub fn store_id() -> StoreId {
    StoreId(bytes())
}

/// A new birth id.
pub fn birth_id() -> BirthId {
    BirthId(bytes())
}

/// A new cluster id.
pub fn cluster_id() -> ClusterId {
    ClusterId(bytes())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn nothing_of_a_stock_is_given_twice() {
        let mut seen = BTreeSet::new();
        for _ in 0..STOCK_BYTES {
            let id = bytes::<16>();
            assert!(
                seen.insert(id[..8].to_vec()) && seen.insert(id[8..].to_vec()) && seen.insert(bytes::<8>().to_vec())
            );
        }
    }
}
