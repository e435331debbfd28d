//! The plots of the README: throughput against packet loss, and time against the number of regions.

use super::chart::{BLUE, Chart, GREEN, GREY, Line, RED};
use crate::regions::Path;

/// The speeds on one link between hosts with BBR.
#[derive(Clone, Copy, Debug)]
pub(super) struct Speeds {
    pub(super) path: Path,
    /// In the order of [`SPEED_LINES`].
    pub(super) mbit: [f64; 4],
}

const SPEED_LINES: [(&str, &str); 4] =
    [("iperf3", GREY), ("Push to Distribution", RED), ("Longshore push", BLUE), ("Longshore cold pull", GREEN)];

/// The seconds until every region has an image with one layer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) regions: usize,
    pub(super) limit: f64,
    pub(super) longshore: f64,
    pub(super) distribution: f64,
}

/// Plots the links that differ from the first one only in their loss. They are evenly spaced, because a logarithmic
/// axis has no zero.
pub(super) fn packet_loss(measured: &[Speeds]) -> Result<String, String> {
    let link = measured.first().ok_or("cannot draw the plot, because no link was measured")?.path;
    let mut points = measured.to_vec();
    points.retain(|point| point.path.mbit == link.mbit && point.path.round_trip_ms == link.round_trip_ms);
    points.sort_by(|a, b| a.path.loss_percent.total_cmp(&b.path.loss_percent));
    let tick = |(index, point): (usize, &Speeds)| (index as f64, format!("{}%", point.path.loss_percent));
    let line = |(index, (name, colour)): (usize, _)| Line {
        name,
        colour,
        values: points.iter().map(|point| point.mbit[index]).collect(),
    };
    let chart = Chart {
        title: format!("One layer over a link of {} Mbit/s with a round trip of {} ms", link.mbit, link.round_trip_ms),
        note: "The hosts have BBR. The push to Distribution uses their default, CUBIC.".to_owned(),
        x_label: "Packet loss in each direction",
        ticks: points.iter().enumerate().map(tick).collect(),
        y_label: "Throughput",
        unit: "Mbit/s",
        y_max: link.mbit as f64,
        lines: SPEED_LINES.into_iter().enumerate().map(line).collect(),
    };
    chart.draw()
}

pub(super) fn regions(measured: &[Arrival]) -> Result<String, String> {
    let line =
        |name, colour, value: fn(&Arrival) -> f64| Line { name, colour, values: measured.iter().map(value).collect() };
    let chart = Chart {
        title: "Time until every region has an image".to_owned(),
        note: "Each region has one uplink, and all are 100 ms apart. The limit is the time to send one copy."
            .to_owned(),
        x_label: "Regions",
        ticks: measured.iter().map(|point| (point.regions as f64, point.regions.to_string())).collect(),
        y_label: "Time",
        unit: "s",
        y_max: 0.0,
        lines: vec![
            line("Limit", GREY, |point| point.limit),
            line("A copy into each Distribution", RED, |point| point.distribution),
            line("Longshore", BLUE, |point| point.longshore),
        ],
    };
    chart.draw()
}

#[cfg(test)]
mod test {
    use super::{Arrival, Speeds, packet_loss, regions};
    use crate::regions::Path;

    #[test]
    fn plot_orders_the_links_like_the_first_by_their_loss() {
        let svg = packet_loss(&[
            Speeds { path: Path::new(500, 150, 0.1), mbit: [400.0, 3.6, 250.0, 375.0] },
            Speeds { path: Path::new(100, 200, 1.0), mbit: [80.0, 0.7, 67.0, 75.0] },
            Speeds { path: Path::new(500, 150, 0.0), mbit: [500.0, 125.0, 200.0, 390.0] },
        ])
        .unwrap();
        let iperf = "points=\"60.0,92.0 480.0,141.6\"";
        for part in [iperf, ">0%<", ">0.1%<", ">Push to Distribution: 3.6 Mbit/s<", ">Longshore push: 250 Mbit/s<"] {
            assert!(svg.contains(part), "{part} is missing from {svg}");
        }
        assert!(!svg.contains(">1%<"), "{svg}");
    }

    #[test]
    fn plot_spaces_the_regions_by_their_number() {
        let point = |regions, distribution| Arrival { regions, limit: 10.0, longshore: 12.0, distribution };
        let svg = regions(&[point(3, 20.0), point(5, 40.0), point(11, 100.0)]).unwrap();
        for part in ["points=\"60.0,290.4 165.0,240.8 480.0,92.0\"", ">11<", ">Longshore: 12 s<", ">Limit: 10 s<"] {
            assert!(svg.contains(part), "{part} is missing from {svg}");
        }
    }
}
