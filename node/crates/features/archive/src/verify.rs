//! Checks content against its digest.

use std::io;

use domain::Digest;
use domain::limits::MANIFEST_BYTES_MAX;
use domain::manifest::digest_of;
use ring::digest::Context;

use crate::slice::Slice;

pub(crate) const READ_BYTES: u64 = 1 << 20;

/// Reads the whole file.
pub fn has_digest(file: &Slice, digest: Digest) -> io::Result<bool> {
    let mut verifier = Verifier::new(digest);
    for offset in (0..file.size).step_by(READ_BYTES as usize) {
        verifier.update(&file.read_at(offset, READ_BYTES)?);
    }
    Ok(verifier.matches())
}

pub(crate) struct Verifier {
    expected: Digest,
    context: Context,
    /// Kept while it could be a signed schema 1 manifest, whose digest covers only the payload.
    body: Option<Vec<u8>>,
}

impl Verifier {
    pub(crate) fn new(expected: Digest) -> Verifier {
        Verifier { expected, context: expected.algorithm().hasher(), body: Some(Vec::new()) }
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.context.update(bytes);
        match &mut self.body {
            Some(body) if body.len() + bytes.len() <= MANIFEST_BYTES_MAX => body.extend_from_slice(bytes),
            _ => self.body = None,
        }
    }

    pub(crate) fn matches(&self) -> bool {
        self.context.clone().finish().as_ref() == self.expected.raw()
            || self.body.as_ref().is_some_and(|body| digest_of(self.expected.algorithm(), body) == self.expected)
    }
}
