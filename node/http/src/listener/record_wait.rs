//! Lets a connection sleep until the rest of a TLS record has arrived.
//!
//! On a slow link, each packet would wake the node, although it can decrypt nothing before the record of up to 16 KiB
//! is complete. The record's header has its length, so the socket's low-water mark (`SO_RCVLOWAT`) can be set to the
//! missing bytes, without delaying anything.
//!
//! The mark is raised only for a wait, and is lowered before the next read. A short record after that read therefore
//! always wakes the connection. The kernel also wakes it at the end of the stream.

use std::io;
use std::task::{Context, Poll, ready};

use nix::sys::socket::setsockopt;
use nix::{libc, setsockopt_impl, sockopt_impl};
use tokio::net::TcpStream;

/// The content type, the version and the length. Source: RFC 8446 §5.1.
const HEADER_BYTES: usize = 5;
/// The longest record of TLS 1.2, which exceeds that of TLS 1.3. Source: RFC 5246 §6.2.3.
const PAYLOAD_BYTES_MAX: usize = (1 << 14) + 2048;
/// Fewer bytes arrive in one packet, so there is no wake-up to save.
const MISSING_BYTES_MIN: usize = 1500;

// No library names this option. This macro is how nix lets a program add one.
sockopt_impl!(
    #[allow(unreachable_pub, reason = "the macro declares a public type")]
    ReceiveLowWaterMark,
    SetOnly,
    libc::SOL_SOCKET,
    libc::SO_RCVLOWAT,
    usize
);

/// A position in a stream of records. No I/O.
#[derive(Default)]
struct Position {
    header: [u8; HEADER_BYTES],
    header_bytes: usize,
    /// Of the current record. Zero unless its header is complete.
    missing_bytes: usize,
    /// Once set, no bytes count as missing.
    is_other_protocol: bool,
}

impl Position {
    fn advance(&mut self, mut bytes: &[u8]) {
        while !self.is_other_protocol {
            let payload_bytes = self.missing_bytes.min(bytes.len());
            self.missing_bytes -= payload_bytes;
            let Some((next, rest)) = bytes[payload_bytes..].split_first() else { return };
            bytes = rest;
            self.header[self.header_bytes] = *next;
            self.header_bytes = (self.header_bytes + 1) % HEADER_BYTES;
            if self.header_bytes == 0 {
                let length = payload_length(self.header);
                self.missing_bytes = length.unwrap_or(0);
                self.is_other_protocol = length.is_none();
            }
        }
    }
}

/// `None` if this is not the header of a record.
fn payload_length(header: [u8; HEADER_BYTES]) -> Option<usize> {
    let [20..=23, 3, _, high, low] = header else { return None };
    Some(usize::from(u16::from_be_bytes([high, low]))).filter(|length| *length <= PAYLOAD_BYTES_MAX)
}

#[derive(Default)]
pub(super) struct RecordWait {
    position: Position,
    is_raised: bool,
}

impl RecordWait {
    /// Must be ready before each read.
    pub(super) fn poll_end(&mut self, stream: &TcpStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_raised {
            ready!(stream.poll_read_ready(cx))?;
            setsockopt(stream, ReceiveLowWaterMark, &1)?;
            self.is_raised = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Must get all bytes of the connection, in order.
    pub(super) fn record_read(&mut self, bytes: &[u8]) {
        self.position.advance(bytes);
    }

    /// Call this when a read is pending, and every byte from the kernel has been recorded.
    pub(super) fn begin(&mut self, stream: &TcpStream) {
        let missing_bytes = self.position.missing_bytes;
        if missing_bytes >= MISSING_BYTES_MIN && platform::uses_linux_calls() {
            self.is_raised = setsockopt(stream, ReceiveLowWaterMark, &missing_bytes).is_ok();
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::listener) fn record(payload_bytes: u16) -> Vec<u8> {
        [vec![23, 3, 3], payload_bytes.to_be_bytes().to_vec(), vec![23; payload_bytes.into()]].concat()
    }

    #[test]
    fn missing_bytes_end_with_the_record_however_the_stream_is_cut() {
        let stream = [record(300), record(0), record(20)].concat();
        let expected = |read: usize| match read {
            5..305 => 305 - read,
            315..335 => 335 - read,
            _ => 0,
        };
        for piece_bytes in 1..=stream.len() {
            let mut position = Position::default();
            let mut read = 0;
            for piece in stream.chunks(piece_bytes) {
                position.advance(piece);
                read += piece.len();
                assert_eq!(position.missing_bytes, expected(read), "after {read} bytes in pieces of {piece_bytes}");
            }
        }
    }

    #[test]
    fn other_protocol_never_waits_even_if_its_body_looks_like_a_record() {
        for start in [b"PUT /", &[23, 3, 3, 255, 255]] {
            let mut position = Position::default();
            position.advance(start);
            position.advance(&record(9000)[..100]);
            assert_eq!(position.missing_bytes, 0);
        }
    }
}
