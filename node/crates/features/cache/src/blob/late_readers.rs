//! The readers that share one download of the chunks that a spool has released. The download only moves forward.

use bytes::Bytes;
use tokio::sync::mpsc;

use super::error::Error;

/// Yields consecutive chunks. It is closed if its reader stalls, and when the download ends.
pub(super) type Chunks = mpsc::Receiver<Result<Bytes, Error>>;

pub(super) struct LateReader {
    pub(super) first_chunk: u64,
    pub(super) sender: mpsc::Sender<Result<Bytes, Error>>,
}

#[derive(Default)]
pub(super) struct LateReaders {
    /// The download has passed the chunks before this one.
    next_chunk: u64,
    has_ended: bool,
    readers: Vec<LateReader>,
}

impl LateReaders {
    /// None if the download will not reach this chunk.
    pub(super) fn join(&mut self, first_chunk: u64) -> Option<Chunks> {
        if self.has_ended || first_chunk < self.next_chunk {
            return None;
        }
        let (sender, chunks) = mpsc::channel(1);
        self.readers.retain(|reader| !reader.sender.is_closed());
        self.readers.push(LateReader { first_chunk, sender });
        Some(chunks)
    }

    /// The first chunk to download. None if all readers have left.
    pub(super) fn start(&mut self) -> Option<u64> {
        let waiting = self.readers.iter().filter(|reader| !reader.sender.is_closed());
        self.next_chunk = waiting.map(|reader| reader.first_chunk).min()?;
        Some(self.next_chunk)
    }

    /// Moves past the next chunk, and takes the readers that need it.
    pub(super) fn advance(&mut self) -> Vec<LateReader> {
        self.next_chunk += 1;
        let next_chunk = self.next_chunk;
        self.readers.extract_if(.., |reader| reader.first_chunk < next_chunk).collect()
    }

    /// Returns whether any reader is left.
    pub(super) fn put_back(&mut self, readers: impl Iterator<Item = LateReader>) -> bool {
        self.readers.extend(readers);
        self.readers.iter().any(|reader| !reader.sender.is_closed())
    }

    pub(super) fn end(&mut self) -> Vec<LateReader> {
        self.has_ended = true;
        std::mem::take(&mut self.readers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn download_starts_at_the_earliest_reader_and_admits_only_those_ahead_of_it() {
        let mut late = LateReaders::default();
        drop(late.join(0));
        let _waiting = [late.join(4), late.join(3)];
        assert_eq!(late.start(), Some(3));
        let served = late.advance();
        assert_eq!(Vec::from_iter(served.iter().map(|reader| reader.first_chunk)), [3]);
        assert!(late.join(3).is_none() && late.join(4).is_some());
        assert!(late.put_back(served.into_iter()));
        late.end();
        assert!(late.join(9).is_none());
    }
}
