//! Draws throughput against packet loss as an SVG file.

use crate::regions::Path;
use crate::report::round_step;

/// The speeds on one link between hosts with BBR.
#[derive(Clone, Copy, Debug)]
pub(super) struct Speeds {
    pub(super) path: Path,
    /// In the order of [`LINES`].
    pub(super) mbit: [f64; 4],
}

/// The label, colour and dash pattern of each line.
const LINES: [(&str, &str, &str); 4] = [
    ("iperf3", "#66707a", "6 4"),
    ("Push to Distribution", "#b3321e", "none"),
    ("Longshore push", "#1f66a8", "none"),
    ("Longshore cold pull", "#2c7a4b", "none"),
];

// All dimensions are SVG pixels.
const WIDTH: f64 = 760.0;
const HEIGHT: f64 = 400.0;
const LEFT: f64 = 60.0;
const RIGHT: f64 = 480.0;
const TOP: f64 = 92.0;
const BOTTOM: f64 = 340.0;
const LABEL_HEIGHT: f64 = 17.0;

const TEXT: &str = "#1d2328";
const SOFT_TEXT: &str = "#66707a";

/// Plots the links that differ from the first one only in their loss. They are evenly spaced, because a logarithmic
/// axis has no zero. The background is opaque, so that the page's theme does not affect the contrast.
pub(super) fn draw(measured: &[Speeds]) -> Result<String, String> {
    let link = measured.first().ok_or("cannot draw the plot, because no link was measured")?.path;
    let mut points = measured.to_vec();
    points.retain(|point| point.path.mbit == link.mbit && point.path.round_trip_ms == link.round_trip_ms);
    points.sort_by(|a, b| a.path.loss_percent.total_cmp(&b.path.loss_percent));

    let fastest = points.iter().flat_map(|point| point.mbit).fold(link.mbit.max(1) as f64, f64::max);
    let step = round_step(fastest / 5.0);
    let steps = (fastest / step).ceil();
    let x = |index: usize| LEFT + (RIGHT - LEFT) * index as f64 / (points.len() - 1).max(1) as f64;
    let y = |mbit: f64| BOTTOM - (BOTTOM - TOP) * mbit / (step * steps);

    let title = format!("One layer over a link of {} Mbit/s with a round trip of {} ms", link.mbit, link.round_trip_ms);
    let note = "The hosts have BBR. The push to Distribution uses their default, CUBIC.";
    let mut parts = vec![
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" width=\"{WIDTH}\" \
             height=\"{HEIGHT}\" role=\"img\" font-family=\"system-ui, sans-serif\" font-size=\"13\">"
        ),
        format!("<title>Throughput against packet loss. {title}</title>"),
        format!("<rect width=\"{WIDTH}\" height=\"{HEIGHT}\" rx=\"8\" fill=\"#ffffff\"/>"),
        format!("<text x=\"16\" y=\"28\" font-size=\"16\" font-weight=\"600\" fill=\"{TEXT}\">{title}</text>"),
        text(16.0, 48.0, "start", SOFT_TEXT, note),
        text(16.0, TOP - 16.0, "start", TEXT, "Throughput (Mbit/s)"),
        text((LEFT + RIGHT) / 2.0, BOTTOM + 44.0, "middle", TEXT, "Packet loss in each direction"),
    ];
    for mbit in (0..=steps as u32).map(|number| step * f64::from(number)) {
        parts.push(format!("<path d=\"M{LEFT} {:.1}H{RIGHT}\" stroke=\"#e3e5e6\"/>", y(mbit)));
        parts.push(text(LEFT - 10.0, y(mbit) + 4.0, "end", SOFT_TEXT, &mbit.to_string()));
    }
    for (index, point) in points.iter().enumerate() {
        parts.push(text(x(index), BOTTOM + 22.0, "middle", SOFT_TEXT, &format!("{}%", point.path.loss_percent)));
    }
    let ends = points[points.len() - 1].mbit;
    let label_heights = separate(ends.map(y));
    for (line, (name, colour, dashes)) in LINES.into_iter().enumerate() {
        let mut corners = Vec::new();
        for (index, point) in points.iter().enumerate() {
            let (x, y) = (x(index), y(point.mbit[line]));
            corners.push(format!("{x:.1},{y:.1}"));
            parts.push(format!("<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3.5\" fill=\"{colour}\"/>"));
        }
        parts.push(format!(
            "<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\" \
             stroke-dasharray=\"{dashes}\"/>",
            corners.join(" ")
        ));
        let decimals = usize::from(ends[line] < 10.0);
        let label = format!("{name}: {:.decimals$} Mbit/s", ends[line]);
        parts.push(text(RIGHT + 18.0, label_heights[line] + 4.0, "start", colour, &label));
    }
    Ok(parts.join("\n") + "\n</svg>\n")
}

fn text(x: f64, y: f64, anchor: &str, colour: &str, content: &str) -> String {
    format!("<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\" fill=\"{colour}\">{content}</text>")
}

/// Moves labels down until none overlaps the one above it.
fn separate(mut heights: [f64; 4]) -> [f64; 4] {
    let mut order: [usize; 4] = [0, 1, 2, 3];
    order.sort_by(|a, b| heights[*a].total_cmp(&heights[*b]));
    let mut first_free = 0.0;
    for line in order {
        heights[line] = heights[line].max(first_free);
        first_free = heights[line] + LABEL_HEIGHT;
    }
    heights
}

#[cfg(test)]
mod test {
    use super::{Speeds, draw, separate};
    use crate::regions::Path;

    #[test]
    fn plot_orders_the_links_like_the_first_by_their_loss() {
        let svg = draw(&[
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
    fn labels_of_close_lines_do_not_overlap() {
        assert_eq!(separate([105.0, 300.0, 110.0, 100.0]), [117.0, 300.0, 134.0, 100.0]);
    }
}
