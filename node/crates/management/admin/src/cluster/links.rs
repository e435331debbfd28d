//! What a node has measured of its link to a peer, and what would make that link faster.

use domain::NodeId;
use domain::units::format_size;
use replication::handle::PeerThroughput;
use state::view::{Error, View};

use crate::types::{Link, Problem};
use crate::{ProblemCode, Services};

/// With fewer bytes, one lost packet would look like a lossy link.
const SENT_BYTES_MIN: u64 = 1 << 20;
/// Filling a link causes some retransmissions by itself.
const RETRANSMITTED_PERCENT_HIGH: f64 = 3.0;

pub fn report(services: &Services, node: NodeId, PeerThroughput { bytes, link }: PeerThroughput) -> Link {
    let tcp = services.metadata.peers.tcp_stats(node);
    Link {
        node: node.0,
        round_trip_us: services.metadata.round_trip(node).map(|took| took.as_micros().try_into().unwrap_or(u64::MAX)),
        bytes_per_second: link.receive_speed.latest().unwrap_or_default(),
        bytes,
        send_bytes_per_second: link.send_speed.latest().unwrap_or_default(),
        connections: link.connections.try_into().unwrap_or(u32::MAX),
        retransmitted_percent: (tcp.sent_bytes >= SENT_BYTES_MIN)
            .then(|| tcp.retransmitted_bytes as f64 * 100.0 / tcp.sent_bytes as f64),
        congestion_control: tcp.congestion_control,
        bandwidth_limit: link.bandwidth_limit,
        // The published JSON schema requires the field.
        needs_upgrade: false,
        is_bbr_disabled: !tls::congestion::is_bbr_enabled(),
    }
}

pub(crate) fn mtu_warnings(services: &Services, view: &View) -> Result<Vec<Problem>, Error> {
    let mut warnings = Vec::new();
    for node in view.nodes()? {
        if let Some(mtu) = services.metadata.peers.mtu(node.id)
            && let Some(member) = view.member(node.member)?
        {
            warnings.push(ProblemCode::LowMtu.with(format!("the path to {} {}", member.name, describe_mtu(mtu))));
        }
    }
    Ok(warnings)
}

/// Completes a sentence about a path.
pub fn describe_mtu(mtu: u16) -> String {
    format!("has an MTU of about {mtu} bytes and silently drops larger packets, so this node sends smaller ones")
}

/// The sending direction in words.
pub fn describe(link: &Link) -> String {
    let mut facts = vec![match link.send_bytes_per_second as u64 {
        0 => "no transfer has filled the link yet".to_owned(),
        speed => format!("sends {}/s", format_size(speed)),
    }];
    facts.extend((link.connections > 1).then(|| format!("{} connections", link.connections)));
    facts.extend(Some(link.congestion_control.clone()).filter(|name| !name.is_empty()));
    facts.extend(link.retransmitted_percent.map(|percent| format!("{percent:.2}% retransmitted")));
    facts.join(", ")
}

/// The change that would help most. `None` if only more bandwidth would.
pub fn advice(link: &Link) -> Option<String> {
    let lacks_bbr =
        link.connections > 0 && !link.congestion_control.is_empty() && !link.congestion_control.starts_with("bbr");
    let advice = if let Some(limit) = link.bandwidth_limit {
        return Some(format!("raise replication.bandwidth on the receiver, which allows {}/s", format_size(limit)));
    } else if lacks_bbr && link.is_bbr_disabled {
        "set peer.bbr = true on the sender, and restart its node"
    } else if lacks_bbr {
        "run `sudo modprobe tcp_bbr` on the sender, and restart its node"
    } else if link.connections > 0 && link.retransmitted_percent >= Some(RETRANSMITTED_PERCENT_HIGH) {
        "find where the path loses packets, for example with `mtr`"
    } else {
        return None;
    };
    Some(advice.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_the_one_cause_that_applies() {
        let link = |name: &str| Link { connections: 8, congestion_control: name.to_owned(), ..Link::default() };
        for (link, expected) in [
            (link("cubic"), "modprobe"),
            (Link { is_bbr_disabled: true, ..link("cubic") }, "peer.bbr"),
            (Link { bandwidth_limit: Some(250_000), ..link("cubic") }, "replication.bandwidth"),
            (Link { retransmitted_percent: Some(5.0), ..link("bbr") }, "loses packets"),
        ] {
            assert!(advice(&link).unwrap().contains(expected), "{link:?}");
        }
        assert_eq!(advice(&link("bbr")), None);
        assert_eq!(advice(&Link { connections: 0, ..link("cubic") }), None, "a nearby peer needs no BBR");
    }
}
