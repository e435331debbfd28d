//! Reads a TCP socket with few system calls and wake-ups.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead as _, AsyncReadExt as _, ReadBuf};
use tokio::net::TcpStream;

use super::record_wait::RecordWait;

/// rustls asks for at most one record of 16 KiB at a time. Reading ahead saves most of a transfer's system calls.
const READ_AHEAD_BYTES: usize = 128 * 1024;
/// Larger reads, as with plain HTTP, gain less than the extra copy costs.
pub(super) const SMALL_READ_BYTES_MAX: usize = 20 * 1024;
/// A shorter read is probably a whole request. Allocating a read-ahead buffer for the next one would cost a tenth of a
/// tag GET.
const BODY_READ_BYTES_MIN: usize = 4 * 1024;

#[derive(Default)]
pub(super) struct SocketReader {
    /// Bytes that were read ahead. Holds no memory while it is empty.
    pub(super) unread: BytesMut,
    /// The length of the last read from the kernel.
    last_read_bytes: usize,
    record_wait: RecordWait,
}

impl SocketReader {
    /// `stream` must be the same in every call.
    pub(super) fn poll_read(
        &mut self,
        stream: &mut TcpStream,
        may_read_ahead: bool,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.record_wait.poll_end(stream, cx))?;
        let before = buffer.filled().len();
        let polled = self.poll_read_buffered(stream, may_read_ahead, cx, buffer);
        self.record_wait.record_read(&buffer.filled()[before..]);
        if polled.is_pending() {
            self.record_wait.begin(stream);
        }
        polled
    }

    /// Is pending only if no bytes that were read ahead remain.
    fn poll_read_buffered(
        &mut self,
        stream: &mut TcpStream,
        may_read_ahead: bool,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            let wanted_bytes = buffer.remaining();
            if !may_read_ahead || !self.should_read_ahead(wanted_bytes) {
                ready!(Pin::new(stream).poll_read(cx, buffer))?;
                self.last_read_bytes = wanted_bytes - buffer.remaining();
                return Poll::Ready(Ok(()));
            }
            // Wait first, so that a poll without data allocates nothing.
            ready!(stream.poll_read_ready(cx))?;
            let mut unread = BytesMut::with_capacity(READ_AHEAD_BYTES);
            self.last_read_bytes = ready!(pin!(stream.read_buf(&mut unread)).poll(cx))?;
            self.unread = unread;
        }
        let bytes = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread[..bytes]);
        self.unread.advance(bytes);
        if self.unread.is_empty() {
            self.unread = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }

    fn should_read_ahead(&self, wanted_bytes: usize) -> bool {
        wanted_bytes <= SMALL_READ_BYTES_MAX && self.last_read_bytes >= BODY_READ_BYTES_MIN
    }
}
