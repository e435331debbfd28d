//! A response that a browser saves instead of showing it.

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};

use crate::Error;

pub struct Download {
    /// Of ASCII letters, digits and `._-`.
    pub name: String,
    pub size: Option<u64>,
    pub body: BoxStream<'static, Result<Bytes, Error>>,
}

impl Download {
    pub(super) fn of(name: String, bytes: Bytes) -> Download {
        Download { name, size: Some(bytes.len() as u64), body: Box::pin(stream::iter([Ok(bytes)])) }
    }
}
