//! The TCP socket below a TLS connection to the peer port. It is read in the same way as a client's.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::socket_reader::SocketReader;

pub struct PeerSocket {
    stream: TcpStream,
    reader: SocketReader,
}

impl PeerSocket {
    pub fn new(stream: TcpStream) -> Self {
        PeerSocket { stream, reader: SocketReader::default() }
    }
}

impl AsyncRead for PeerSocket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let PeerSocket { stream, reader } = self.get_mut();
        // HTTP/2 takes whatever has arrived, so no connection keeps its read-ahead for long.
        reader.poll_read(stream, true, cx, buffer)
    }
}

impl AsyncWrite for PeerSocket {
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
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::listener::record_wait::tests::record;

    const TIMEOUT: Duration = Duration::from_secs(30);
    const FIRST_BYTES: usize = 100;

    /// Returns the client, and a socket that waits in the middle of `record`.
    async fn interrupt(record: &[u8]) -> (TcpStream, PeerSocket) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let mut client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
        let mut socket = PeerSocket::new(listener.accept().await.expect("accepted").0);
        client.write_all(&record[..FIRST_BYTES]).await.expect("sent");
        socket.read_exact(&mut [0; FIRST_BYTES]).await.expect("read");
        assert!(socket.read(&mut [0]).now_or_never().is_none());
        (client, socket)
    }

    #[tokio::test]
    async fn short_record_is_read_after_a_wait_for_a_long_one() {
        let long = record(16_000);
        let (mut client, mut socket) = interrupt(&long).await;
        let short = record(10);
        for sent in [&long[FIRST_BYTES..], &short[..]] {
            client.write_all(sent).await.expect("sent");
            let mut received = vec![0; sent.len()];
            tokio::time::timeout(TIMEOUT, socket.read_exact(&mut received)).await.expect("woken").expect("read");
            assert_eq!(received, sent);
            assert!(socket.read(&mut [0]).now_or_never().is_none());
        }
    }

    #[tokio::test]
    async fn end_of_the_stream_ends_the_wait_for_a_record() {
        let (mut client, mut socket) = interrupt(&record(16_000)).await;
        client.write_all(b"cut").await.expect("sent");
        drop(client);
        let mut rest = Vec::new();
        tokio::time::timeout(TIMEOUT, socket.read_to_end(&mut rest)).await.expect("woken").expect("read");
        assert_eq!(rest, b"cut");
    }
}
