//! Keeps reads small, and smaller still while the node has many connections or uploads.
//!
//! hyper doubles its read buffer whenever a read fills it, up to the size limit of the headers, and an upload keeps up
//! to three such buffers. On a busy node the socket always has data, so every upload would reach that size.
//!
//! Only a few connections at a time may send headers that are large enough for an ID token with many groups.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use domain::limits::REQUEST_HEAD_BYTES_MAX;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;

use super::parse_errors::ResponseTracker;
use super::receive_buffer::{CROWDED_UPLOADS_MIN, UploadCount};
use crate::scheduler::Scheduler;

/// Never fills a buffer of 64 KiB.
const READ_BYTES_MAX: usize = 63 * 1024;
/// Never fills a buffer of 32 KiB.
const CROWDED_READ_BYTES_MAX: usize = 31 * 1024;

pub(super) struct ReadLimit<S> {
    stream: S,
    scheduler: Arc<Scheduler>,
    uploads: UploadCount,
    responses: Arc<ResponseTracker>,
    large_head: Option<OwnedSemaphorePermit>,
}

impl<S> ReadLimit<S> {
    pub(super) fn new(
        stream: S,
        scheduler: Arc<Scheduler>,
        uploads: UploadCount,
        responses: Arc<ResponseTracker>,
    ) -> Self {
        ReadLimit { stream, scheduler, uploads, responses, large_head: None }
    }

    /// Fails if the headers so far are large, and too many other connections are sending such headers.
    fn admit_head(&mut self) -> io::Result<()> {
        if self.responses.head_bytes() <= REQUEST_HEAD_BYTES_MAX {
            self.large_head = None;
        } else if self.large_head.is_none() {
            let permit = self.scheduler.try_admit_large_head();
            self.large_head = Some(permit.ok_or_else(|| io::Error::other("too many requests with large headers"))?);
        }
        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadLimit<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.admit_head()?;
        let filled = buffer.filled().len();
        ready!(self.poll_read_limited(cx, buffer))?;
        self.responses.record_read(buffer.filled().len() - filled);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> ReadLimit<S> {
    fn poll_read_limited(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let is_crowded = self.scheduler.is_crowded() || self.uploads.get() >= CROWDED_UPLOADS_MIN;
        let bytes_max = if is_crowded { CROWDED_READ_BYTES_MAX } else { READ_BYTES_MAX };
        Pin::new(&mut (&mut self.stream).take(bytes_max as u64)).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadLimit<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection_limit::ConnectionLimiter;
    use crate::listener::receive_buffer::ReceiveBuffer;
    use crate::scheduler::LARGE_HEADS_MAX;

    fn endless(scheduler: &Arc<Scheduler>) -> ReadLimit<tokio::io::Repeat> {
        let permit = ConnectionLimiter::new(1).try_acquire().expect("a connection is free");
        ReadLimit::new(
            tokio::io::repeat(7),
            scheduler.clone(),
            UploadCount::default(),
            ResponseTracker::new(permit.activity()),
        )
    }

    #[tokio::test]
    async fn few_connections_may_send_large_headers_at_a_time() {
        let scheduler = Arc::new(Scheduler::new(ConnectionLimiter::new(1000), Default::default()));
        let mut head = vec![0; 3 * REQUEST_HEAD_BYTES_MAX];
        let mut admitted: Vec<_> = (0..LARGE_HEADS_MAX).map(|_| endless(&scheduler)).collect();
        for stream in &mut admitted {
            stream.read_exact(&mut head).await.expect("a permit is free");
        }
        assert!(endless(&scheduler).read_exact(&mut head).await.is_err());

        let _response = admitted[0].responses.begin();
        admitted[0].read_exact(&mut head).await.expect("a body needs no permit");
        endless(&scheduler).read_exact(&mut head).await.expect("the permit was returned");
    }

    #[tokio::test]
    async fn reads_are_smaller_with_many_connections() {
        let connections = ConnectionLimiter::new(1000);
        let mut stream = endless(&Arc::new(Scheduler::new(connections.clone(), Default::default())));
        let mut buffer = vec![0; 65_536];
        assert_eq!(stream.read(&mut buffer).await.expect("read"), READ_BYTES_MAX);
        let _open: Vec<_> = std::iter::from_fn(|| connections.try_acquire()).collect();
        assert_eq!(stream.read(&mut buffer).await.expect("read"), CROWDED_READ_BYTES_MAX);
    }

    #[tokio::test]
    async fn reads_are_smaller_with_many_uploads() {
        let mut stream = endless(&Arc::new(Scheduler::new(ConnectionLimiter::new(1000), Default::default())));
        let mut buffer = vec![0; 65_536];
        let mut uploads: Vec<_> =
            (0..CROWDED_UPLOADS_MIN).map(|_| ReceiveBuffer::new(stream.uploads.clone())).collect();
        for upload in &mut uploads {
            upload.record_read(buffer.len());
        }
        assert_eq!(stream.read(&mut buffer).await.expect("read"), CROWDED_READ_BYTES_MAX);
        uploads.pop();
        assert_eq!(stream.read(&mut buffer).await.expect("read"), READ_BYTES_MAX);
    }
}
