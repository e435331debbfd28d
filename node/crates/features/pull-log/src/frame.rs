//! A batch of pulls on disk: a checksum of the rest, the length of the payload, the oldest and the newest time, and the
//! pulls as an LZ4 block. Numbers are little-endian.

use crate::entry::{Position, Pull, take};

const CHECKSUM_BYTES: usize = 8;

/// The oldest and the newest Unix time of some pulls. The clock can go back, so those need not be the first and last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    pub oldest_ms: u64,
    pub newest_ms: u64,
}

impl Period {
    pub(crate) fn including(self, other: Option<Period>) -> Period {
        let other = other.unwrap_or(self);
        Period { oldest_ms: self.oldest_ms.min(other.oldest_ms), newest_ms: self.newest_ms.max(other.newest_ms) }
    }
}

/// Encoded pulls that have not been written yet.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) bytes: Vec<u8>,
    /// `None` while it is empty.
    pub(crate) period: Option<Period>,
}

impl Batch {
    pub(crate) fn push(&mut self, position: Position, pull: &Pull<&str>) {
        pull.encode(position, &mut self.bytes);
        self.period = Some(Period { oldest_ms: position.at_ms, newest_ms: position.at_ms }.including(self.period));
    }
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let hash = blake3::hash(bytes);
    std::array::from_fn(|index| hash.as_bytes()[index])
}

pub fn encode(period: Period, pulls: &[u8]) -> Vec<u8> {
    let payload = lz4_flex::block::compress_prepend_size(pulls);
    let length = (payload.len() as u32).to_le_bytes();
    let body = [&length[..], &period.oldest_ms.to_le_bytes(), &period.newest_ms.to_le_bytes(), &payload].concat();
    [&checksum(&body)[..], &body].concat()
}

pub struct Frame<'a> {
    pub period: Period,
    payload: &'a [u8],
}

impl Frame<'_> {
    pub fn decompress(&self) -> Option<Vec<u8>> {
        lz4_flex::block::decompress_size_prepended(self.payload).ok()
    }
}

/// The intact frames at the start of a file, and the number of their bytes.
pub fn split(file: &[u8]) -> (Vec<Frame<'_>>, usize) {
    let mut frames = Vec::new();
    let mut rest = file;
    while let Some((frame, after)) = split_first(rest) {
        frames.push(frame);
        rest = after;
    }
    (frames, file.len() - rest.len())
}

fn split_first(mut input: &[u8]) -> Option<(Frame<'_>, &[u8])> {
    let expected = take(&mut input)?;
    let body = input;
    let length = u32::from_le_bytes(take(&mut input)?) as usize;
    let oldest_ms = u64::from_le_bytes(take(&mut input)?);
    let newest_ms = u64::from_le_bytes(take(&mut input)?);
    let payload = input.split_off(..length)?;
    let frame = Frame { period: Period { oldest_ms, newest_ms }, payload };
    (checksum(&body[..body.len() - input.len()]) == expected).then_some((frame, input))
}
