//! Packets of a TUN device with segmentation offload.
//!
//! The kernel hands over up to 64 KiB of a TCP stream per read. The network decides the fate of each Ethernet-sized
//! segment in it, but passes neighbours on together. That is what makes hundreds of Mbit/s affordable.

use std::ops::Range;

/// `struct virtio_net_hdr`, which precedes the IP header, and its fields.
const IP_START: usize = 10;
const OFFLOAD_TYPE: usize = 1;
const OFFLOAD_TCP_V4: u8 = 1;
const OFFLOAD_HEADER_LENGTH: Range<usize> = 2..4;
const OFFLOAD_SEGMENT_SIZE: Range<usize> = 4..6;
pub(super) const PACKET_BYTES_MAX: usize = IP_START + (1 << 16);
const TCP_FIN: u8 = 1;

pub(super) struct Packet<'a> {
    bytes: &'a [u8],
    tcp_start: usize,
    payload_start: usize,
    segment_bytes: usize,
}

impl<'a> Packet<'a> {
    /// `None` for anything but IPv4.
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let version_and_length = *bytes.get(IP_START..IP_START + 20)?.first().filter(|byte| *byte >> 4 == 4)?;
        let tcp_start = IP_START + usize::from(version_and_length & 0xf) * 4;
        if bytes[OFFLOAD_TYPE] != OFFLOAD_TCP_V4 {
            return Some(Packet { bytes, tcp_start, payload_start: IP_START, segment_bytes: bytes.len() });
        }
        let payload_start = tcp_start + usize::from(bytes.get(tcp_start + 12)? >> 4) * 4;
        let segment_bytes = u16::from_ne_bytes(bytes[OFFLOAD_SEGMENT_SIZE].try_into().ok()?).into();
        Some(Packet { bytes, tcp_start, payload_start, segment_bytes })
    }

    /// The last octet of a member's address is its index plus one.
    pub(super) fn destination(&self) -> Option<usize> {
        usize::from(self.bytes[IP_START + 19]).checked_sub(1)
    }

    /// The size of each segment on the wire.
    pub(super) fn segment_sizes(&self) -> impl Iterator<Item = usize> {
        let headers = self.payload_start - IP_START;
        self.bytes[self.payload_start..].chunks(self.segment_bytes).map(move |payload| headers + payload.len())
    }

    /// A packet with only these segments. The kernel does not verify the TCP checksum of an offloaded packet.
    pub(super) fn extract(&self, segments: Range<usize>) -> Vec<u8> {
        let (headers, payload) = self.bytes.split_at(self.payload_start);
        let kept = segments.start * self.segment_bytes..payload.len().min(segments.end * self.segment_bytes);
        let mut packet = [headers, &payload[kept.clone()]].concat();
        if kept.len() == payload.len() {
            return packet;
        }
        packet[OFFLOAD_HEADER_LENGTH].copy_from_slice(&((headers.len() - IP_START) as u16).to_ne_bytes());
        if segments.len() == 1 {
            packet[OFFLOAD_TYPE] = 0;
        }
        let length = (packet.len() - IP_START) as u16;
        let (ip, tcp) = packet[IP_START..].split_at_mut(self.tcp_start - IP_START);
        set_ip_length(ip, length);
        let sequence = u32::from_be_bytes([tcp[4], tcp[5], tcp[6], tcp[7]]).wrapping_add(kept.start as u32);
        tcp[4..8].copy_from_slice(&sequence.to_be_bytes());
        if kept.end < payload.len() {
            tcp[13] &= !TCP_FIN;
        }
        packet
    }
}

fn set_ip_length(header: &mut [u8], length: u16) {
    header[2..4].copy_from_slice(&length.to_be_bytes());
    header[10..12].fill(0);
    let sum: u32 = header.as_chunks().0.iter().map(|word| u32::from(u16::from_be_bytes(*word))).sum();
    header[10..12].copy_from_slice(&(!((sum % 0xffff) as u16)).to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracted_segment_has_its_own_length_sequence_number_and_flags() {
        let mut bytes = vec![0; 50];
        bytes[OFFLOAD_TYPE] = OFFLOAD_TCP_V4;
        bytes[OFFLOAD_SEGMENT_SIZE].copy_from_slice(&2u16.to_ne_bytes());
        for (offset, value) in [(10, 0x45), (37, 100), (42, 0x50), (43, TCP_FIN)] {
            bytes[offset] = value;
        }
        bytes.extend(b"aabbc");
        let packet = Packet::parse(&bytes).unwrap();
        assert_eq!(Vec::from_iter(packet.segment_sizes()), [42, 42, 41]);
        assert_eq!(packet.extract(0..3), bytes);
        let middle = packet.extract(1..2);
        assert_eq!((middle[13], middle[37], middle[43], &middle[50..]), (42, 102, 0, &b"bb"[..]));
        assert_eq!(packet.extract(1..3)[43], TCP_FIN);
    }
}
