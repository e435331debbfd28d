//! Bulk-loads a new database with bounded memory, for installing a snapshot.

use std::path::Path;

use super::{CommitMode, Database, Entry, Error};

/// Bytes of keys and values per transaction.
const BATCH_BYTES: usize = 4 * 1024 * 1024;

/// Loads a stream of rows into a new database. Memory use is the cache plus one batch of 4 MiB.
pub struct Builder {
    db: Database,
    /// Each row with the index of its table.
    batch: Vec<(usize, Entry)>,
    batch_bytes: usize,
    batches: u64,
}

impl Builder {
    /// Creates the file, which must not exist. The caller removes it if the build fails.
    pub fn create(path: &Path, cache_bytes: usize, tables: &[&'static str]) -> Result<Self, Error> {
        if path.exists() {
            return Err(Error::Format { detail: format!("`{}` already exists", path.display()) });
        }
        Ok(Builder::for_database(Database::open_verified(path, cache_bytes, tables)?))
    }

    /// Loads into an open, empty database.
    pub fn for_database(db: Database) -> Self {
        Builder { db, batch: Vec::new(), batch_bytes: 0, batches: 0 }
    }

    /// Rows that are added in key order load fastest, and fill their pages.
    pub fn push(&mut self, table: &str, key: Vec<u8>, value: Vec<u8>) -> Result<(), Error> {
        let index = self.db.tables().iter().position(|candidate| *candidate == table);
        let index = index.ok_or_else(|| Error::NoTable { name: table.to_owned() })?;
        self.batch_bytes += key.len() + value.len();
        self.batch.push((index, (key, value)));
        if self.batch_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), Error> {
        let write = self.db.write()?;
        for (index, name) in self.db.tables().iter().enumerate() {
            let rows = self.batch.iter().filter(|(table, _)| *table == index).map(|(_, row)| row);
            write.table(name)?.append(rows)?;
        }
        self.batch.clear();
        self.batch_bytes = 0;
        self.batches += 1;
        // Sync periodically, because redb tracks freed pages in memory until a durable commit.
        write.commit(if self.batches.is_multiple_of(16) { CommitMode::Durable } else { CommitMode::Visible })
    }

    /// Writes the last batch and syncs.
    pub fn finish(mut self) -> Result<Database, Error> {
        self.flush()?;
        self.db.sync()?;
        Ok(self.db)
    }
}
