//! Reads the records of what mirrors have sent.

use domain::{Digest, Reference, RepositoryName};

use crate::command::SentItem;
use crate::table::read::{ReadState, parse_key};
use crate::table::remote::{ReadRemotes as _, SENT_TAG, SentRow, ledger_key, sent_key};
use crate::view::{Error, View};

impl View {
    /// The values that a mirror has sent for a tag or manifest. Empty if it has sent none.
    pub fn sent_digests(&self, mirror: &str, item: &SentItem) -> Result<Vec<Digest>, Error> {
        let Some(ledger) = self.rows.mirror_ledger(mirror)? else { return Ok(Vec::new()) };
        Ok(self.rows.row(&sent_key(ledger, item))?.map(|SentRow(digests)| digests).unwrap_or_default())
    }

    /// Lists up to `limit` of the tags, and then the manifests, that a mirror has sent to one target.
    pub fn sent_references(
        &self,
        mirror: &str,
        (repository, target): (&RepositoryName, u64),
        last: Option<Reference>,
        limit: usize,
    ) -> Result<Vec<Reference>, Error> {
        let Some(ledger) = self.rows.mirror_ledger(mirror)? else { return Ok(Vec::new()) };
        let prefix = ledger_key(ledger).repository(repository).u64(target).build();
        let last =
            last.map(|reference| sent_key(ledger, &SentItem { repository: repository.clone(), target, reference }));
        let mut references = Vec::new();
        for (key, _) in self.rows.entries_with_prefix(&prefix, last.as_deref(), limit)? {
            references.push(match key.get(prefix.len()) {
                Some(&SENT_TAG) => Reference::Tag(parse_key(&key, prefix.len() + 1)?),
                _ => Reference::Digest(parse_key(&key, prefix.len() + 1)?),
            });
        }
        Ok(references)
    }

    /// The next repository of which a mirror has sent something. It may have been deleted since.
    pub fn next_sent_repository(&self, mirror: &str, last: Option<&str>) -> Result<Option<RepositoryName>, Error> {
        let Some(ledger) = self.rows.mirror_ledger(mirror)? else { return Ok(None) };
        // A name ends with a zero byte, so this sorts after all of its records and before the next name.
        let last = last.map(|name| ledger_key(ledger).raw(name.as_bytes()).raw(&[1]).build());
        Ok(self.rows.keys(&ledger_key(ledger).build(), last, 1)?.pop())
    }
}
