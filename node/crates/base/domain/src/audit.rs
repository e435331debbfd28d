//! Audit records. They form a hash chain, so removing or changing a record is detectable.

use crate::Revision;

/// The BLAKE3 hash that chains a record to all earlier records.
pub type ChainHash = [u8; 32];

/// The hash that precedes the first record.
pub const INITIAL_HASH: ChainHash = [0; 32];

/// One entry of the audit log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// Index of the Raft log entry that performed the action.
    pub revision: Revision,
    /// Wall-clock time in the accepting region, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// `user:NAME` for a registry client, `user:` for an anonymous client, `system`, or an operator.
    pub actor: String,
    /// The region that accepted the request. Empty if the node had no region yet.
    pub region: String,
    /// The client's address, if known.
    pub address: String,
    /// The client's request id, if any.
    pub request: String,
    /// The action, such as `manifest.push`.
    pub action: String,
    /// The object of the action: a repository with a tag or digest, a region, or a name.
    pub target: String,
    /// Additional name-value pairs.
    pub details: Vec<(String, String)>,
}

impl Record {
    /// Hashes this record together with the `previous` hash. Strings are length-prefixed, so moving bytes between
    /// adjacent fields changes the hash.
    pub fn chain_hash(&self, previous: &ChainHash) -> ChainHash {
        let Record { revision, at_ms, actor, region, address, request, action, target, details } = self;
        let mut hasher = blake3::Hasher::new();
        hasher.update(previous).update(&revision.0.to_be_bytes()).update(&at_ms.to_be_bytes());
        let mut text = |text: &str| {
            hasher.update(&(text.len() as u64).to_be_bytes()).update(text.as_bytes());
        };
        for field in [actor, region, address, request, action, target] {
            text(field);
        }
        for (name, value) in details {
            text(name);
            text(value);
        }
        *hasher.finalize().as_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_covers_every_field() {
        let record = Record {
            revision: Revision(7),
            at_ms: 1,
            actor: "ada".to_owned(),
            region: "eu".to_owned(),
            address: "192.0.2.1".to_owned(),
            request: "r".to_owned(),
            action: "tag.delete".to_owned(),
            target: "a:v1".to_owned(),
            details: vec![("a".to_owned(), "b".to_owned())],
        };
        let hash = record.chain_hash(&INITIAL_HASH);
        let mut others = vec![
            record.chain_hash(&hash),
            Record { revision: Revision(8), ..record.clone() }.chain_hash(&INITIAL_HASH),
        ];
        others.push(Record { at_ms: 2, ..record.clone() }.chain_hash(&INITIAL_HASH));
        let changes: [fn(&mut Record); 9] = [
            |record| record.actor.push('x'),
            |record| record.region.push('x'),
            |record| record.address.push('x'),
            |record| record.request.push('x'),
            |record| record.action.push('x'),
            |record| record.target.push('x'),
            |record| record.details.clear(),
            |record| record.details[0].1.push('x'),
            // Move one character into the next field.
            |record| (record.actor, record.region) = ("ad".to_owned(), "aeu".to_owned()),
        ];
        for change in changes {
            let mut changed = record.clone();
            change(&mut changed);
            others.push(changed.chain_hash(&INITIAL_HASH));
        }
        assert!(others.iter().all(|other| *other != hash));
        others.sort_unstable();
        others.dedup();
        assert_eq!(others.len(), 12, "all hashes must differ");
    }
}
