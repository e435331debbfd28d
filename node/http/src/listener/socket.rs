//! A client's TCP socket. It keeps little unsent data, reports when it is full, and disconnects a client that stops
//! reading its response.

use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Sleep;

use super::backpressure::Backpressure;
use super::receive_buffer::{BURST_BUFFER_BYTES, ReceiveBuffer};
use super::socket_reader::SocketReader;
use crate::scheduler::Flow;

/// Limits on the bytes that wait in the kernel until TCP can send them (`TCP_NOTSENT_LOWAT`). Without one, each slow
/// client would hold megabytes. Bytes in flight do not count, so distant clients stay fast.
const UNSENT_BYTES_MAX: u32 = 512 * 1024;
const UNSENT_BYTES_CROWDED_MAX: u32 = 64 * 1024;
/// After this many written bytes, a flush waits until the socket is writable again.
const CHECK_AFTER_BYTES: usize = 16 * 1024;

pub(super) struct ClientSocket {
    stream: TcpStream,
    stall_max: Duration,
    /// Set while a write or a flush is blocked.
    stall: Option<Pin<Box<Sleep>>>,
    /// Bytes written since the socket was last known to be writable.
    unchecked_bytes: usize,
    has_selected_congestion_control: bool,
    receive_buffer: ReceiveBuffer,
    reader: SocketReader,
    backpressure: Arc<Backpressure>,
    flow: Arc<Flow>,
}

impl ClientSocket {
    /// Writes fail after being blocked for `stall_max`.
    pub(super) fn new(
        stream: TcpStream,
        stall_max: Duration,
        receive_buffer: ReceiveBuffer,
        backpressure: Arc<Backpressure>,
        flow: Arc<Flow>,
    ) -> Self {
        ClientSocket {
            stream,
            stall_max,
            stall: None,
            unchecked_bytes: 0,
            has_selected_congestion_control: false,
            receive_buffer,
            reader: SocketReader::default(),
            backpressure,
            flow,
        }
    }

    pub(super) fn limit_unsent_bytes(&self, is_crowded: bool) {
        let bytes = if is_crowded { UNSENT_BYTES_CROWDED_MAX } else { UNSENT_BYTES_MAX };
        if let Err(error) = platform::socket::limit_unsent_bytes(&self.stream, bytes) {
            tracing::debug!(%error, "failed to limit a socket's unsent bytes");
        }
    }

    /// The next byte, without consuming it. `None` if the client has closed the connection.
    pub(super) async fn peek(&self) -> io::Result<Option<u8>> {
        let mut next = [0];
        Ok((self.stream.peek(&mut next).await? == 1).then_some(next[0]))
    }

    /// tokio only knows that the last write succeeded, so this asks the kernel.
    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let check_writable = || {
            let mut socket = [PollFd::new(&self.stream, PollFlags::OUT)];
            match rustix::event::poll(&mut socket, Some(&Timespec::default())) {
                Ok(0) => Err(ErrorKind::WouldBlock.into()),
                // The next write reports any error.
                Ok(_) | Err(_) => Ok(()),
            }
        };
        loop {
            ready!(self.stream.poll_write_ready(cx))?;
            if self.stream.try_io(Interest::WRITABLE, check_writable).is_ok() {
                return Poll::Ready(Ok(()));
            }
        }
    }

    fn check_stall<T>(&mut self, cx: &mut Context<'_>, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.stall = None;
            return result;
        }
        self.backpressure.block();
        let stall_max = self.stall_max;
        let stall = self.stall.get_or_insert_with(|| Box::pin(tokio::time::sleep(stall_max)));
        let timed_out = || Err(io::Error::new(ErrorKind::TimedOut, "the client stopped reading the response"));
        stall.as_mut().poll(cx).map(|()| timed_out())
    }

    fn record_write(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        let bytes = ready!(self.check_stall(cx, written))?;
        self.unchecked_bytes += bytes;
        self.flow.record(bytes);
        Poll::Ready(Ok(bytes))
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let ClientSocket { stream, reader, receive_buffer, .. } = &mut *self;
        ready!(reader.poll_read(stream, receive_buffer.may_read_ahead(), cx, buffer))?;
        let bytes = buffer.filled().len() - before;
        self.flow.record(bytes);
        if self.receive_buffer.record_read(bytes)
            && let Err(error) = socket2::SockRef::from(&self.stream).set_recv_buffer_size(BURST_BUFFER_BYTES)
        {
            tracing::debug!(%error, "failed to limit a socket's receive buffer");
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.record_write(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, pieces);
        self.record_write(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.unchecked_bytes >= CHECK_AFTER_BYTES {
            // Connections with only small responses skip these system calls.
            if !std::mem::replace(&mut self.has_selected_congestion_control, true) {
                tls::congestion::select(&self.stream);
            }
            let writable = self.poll_writable(cx);
            ready!(self.check_stall(cx, writable))?;
            self.unchecked_bytes = 0;
        }
        self.backpressure.unblock();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::listener::receive_buffer::UploadCount;
    use crate::listener::socket_reader::SMALL_READ_BYTES_MAX;

    #[tokio::test]
    async fn client_that_stops_reading_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let mut client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
        let (stream, _) = listener.accept().await.expect("accepted");
        let buffer = ReceiveBuffer::new(UploadCount::default());
        let mut socket = ClientSocket::new(stream, Duration::from_millis(200), buffer, Arc::default(), Arc::default());
        socket.limit_unsent_bytes(true);
        let mut sent = 0;
        let error = loop {
            sent += socket.write(&[7; CHECK_AFTER_BYTES]).await.expect("after a flush, the socket is writable");
            assert!(sent < 2 << 20, "the kernel buffers too much");
            if let Err(error) = socket.flush().await {
                break error;
            }
        };
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        assert!(socket.backpressure.is_blocked());
        client.read_exact(&mut vec![0; sent]).await.expect("read the sent bytes");
        socket.stream.writable().await.expect("the socket is writable again");
        socket.flush().await.expect("flushed");
        assert!(socket.stall.is_none() && !socket.backpressure.is_blocked());
    }

    #[tokio::test]
    async fn upload_reads_ahead_without_losing_bytes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let mut client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
        let (stream, _) = listener.accept().await.expect("accepted");
        let buffer = ReceiveBuffer::new(UploadCount::default());
        let mut socket = ClientSocket::new(stream, Duration::from_secs(60), buffer, Arc::default(), Arc::default());
        let body: Vec<u8> = (0..300_000_u32).flat_map(u32::to_le_bytes).collect();
        let send = async {
            client.write_all(&body).await.expect("sent");
            client.shutdown().await.expect("closed");
        };
        let (mut received, mut has_read_ahead) = (Vec::new(), false);
        let receive = async {
            let mut piece = vec![0; 2 * SMALL_READ_BYTES_MAX];
            for size in [4096, 1, piece.len()].into_iter().cycle() {
                let bytes = socket.read(&mut piece[..size]).await.expect("read");
                if bytes == 0 {
                    break;
                }
                received.extend_from_slice(&piece[..bytes]);
                has_read_ahead |= !socket.reader.unread.is_empty();
            }
        };
        tokio::join!(send, receive);
        assert!(has_read_ahead && received == body);
        assert_eq!(socket.reader.unread.capacity(), 0);
    }

    #[tokio::test]
    async fn small_requests_on_a_long_lived_connection_are_not_read_ahead() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let mut client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
        let (stream, _) = listener.accept().await.expect("accepted");
        let buffer = ReceiveBuffer::new(UploadCount::default());
        let mut socket = ClientSocket::new(stream, Duration::from_secs(60), buffer, Arc::default(), Arc::default());
        for _ in 0..200 {
            client.write_all(&[7; 1000]).await.expect("sent");
            socket.read_exact(&mut [0; 600]).await.expect("read");
            assert!(socket.reader.unread.is_empty());
            socket.read_exact(&mut [0; 400]).await.expect("read");
        }
        assert!(socket.receive_buffer.may_read_ahead(), "the requests add up to the size of an upload");
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn upload_in_a_burst_gets_a_small_receive_buffer() {
        const BODY_BYTES: usize = 128 * 1024;
        let uploads = UploadCount::default();
        let mut burst: Vec<_> = (0..1_000).map(|_| ReceiveBuffer::new(uploads.clone())).collect();
        for upload in &mut burst {
            upload.record_read(BODY_BYTES);
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let mut client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
        let (stream, _) = listener.accept().await.expect("accepted");
        let buffer = ReceiveBuffer::new(uploads);
        let mut socket = ClientSocket::new(stream, Duration::from_secs(60), buffer, Arc::default(), Arc::default());
        let (body, mut received) = (vec![7_u8; BODY_BYTES], vec![0_u8; BODY_BYTES]);
        tokio::try_join!(client.write_all(&body), socket.read_exact(&mut received)).expect("the body arrives");
        let size = socket2::SockRef::from(&socket.stream).recv_buffer_size().expect("a size");
        assert_eq!(size, 2 * BURST_BUFFER_BYTES, "Linux doubles the requested size");
    }
}
