//! Streams a part or an object from its file, so that memory depends on neither the length nor the number of bodies.
//!
//! `object_store` takes only bodies that are in memory. It therefore gets a placeholder of the right length, which
//! repeats one buffer. The connector replaces the placeholder and its checksum.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::stream;
use http_body::Frame;
use http_body_util::StreamBody;
use object_store::client::HttpRequest;
use object_store::{Error, PutPayload};
use runtime::ThreadPool;
use tls::WebBody;

use super::errors::{disk_error, verbatim_error};
use crate::disk::{OpenFile, Source as _};

const PIECE_BYTES: usize = 512 * 1024;

tokio::task_local! {
    static CURRENT: Arc<FilePart>;
}

pub(super) struct FilePart {
    file: Arc<OpenFile>,
    range: Range<u64>,
    is_replaced: AtomicBool,
    /// Reads for the connection, whose task must not block.
    reader: ThreadPool,
}

impl FilePart {
    pub(super) fn new(file: &Arc<OpenFile>, range: Range<u64>, reader: &ThreadPool) -> Arc<Self> {
        Arc::new(FilePart {
            file: Arc::clone(file),
            range,
            is_replaced: AtomicBool::new(false),
            reader: reader.clone(),
        })
    }

    /// The part whose placeholder is the body of this request. The same task may also request credentials.
    pub(super) fn of(request: &HttpRequest) -> Option<Arc<FilePart>> {
        let part = CURRENT.try_with(Arc::clone).ok()?;
        (request.body().content_length() as u64 == part.range.end - part.range.start).then_some(part)
    }

    fn pieces(&self) -> impl Iterator<Item = Range<u64>> + use<> {
        let end = self.range.end;
        self.range.clone().step_by(PIECE_BYTES).map(move |start| start..end.min(start + PIECE_BYTES as u64))
    }

    /// Passes all bytes to a checksum. Blocks.
    pub(super) fn read(&self, mut consume: impl FnMut(&[u8])) -> Result<(), Error> {
        self.pieces()
            .try_for_each(|piece| self.file.read_range(&piece).map(|bytes| consume(&bytes)))
            .map_err(disk_error)
    }

    /// Runs the request that `put` makes for the placeholder.
    pub(super) async fn send<T>(
        self: &Arc<Self>,
        put: impl AsyncFnOnce(PutPayload) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let zeros = Bytes::from(vec![0; PIECE_BYTES]);
        let placeholder = self.pieces().map(|piece| zeros.slice(..(piece.end - piece.start) as usize)).collect();
        let response = CURRENT.scope(Arc::clone(self), put(placeholder)).await?;
        if !self.is_replaced.load(Ordering::Relaxed) {
            return Err(verbatim_error("the object store's client cannot send a part from a file".to_owned()));
        }
        Ok(response)
    }

    pub(super) fn into_body(self: Arc<Self>) -> WebBody {
        self.is_replaced.store(true, Ordering::Relaxed);
        let frames = stream::try_unfold((self.pieces(), self), |(mut pieces, part)| async move {
            let Some(piece) = pieces.next() else { return Ok(None) };
            let file = Arc::clone(&part.file);
            let bytes = part.reader.start(move || file.read_range(&piece)).await.map_err(io::Error::other)??;
            Ok::<_, io::Error>(Some((Frame::data(bytes), (pieces, part))))
        });
        tls::web_body(StreamBody::new(frames))
    }
}
