//! Draws one SVG with a panel for each resource. Its own background keeps it readable on light and dark pages.

use std::ops::Range;

use crate::plan::LAYOUT;
use crate::resources::{RESOURCES, Sample};
use crate::schedule::History;

/// All dimensions are SVG pixels.
const WIDTH: f64 = 960.0;
const LEFT: f64 = 50.0;
const PLOT_WIDTH: f64 = 885.0;
const PLOT_HEIGHT: f64 = 110.0;
/// With the title above the plot, and the time axis below it.
const PANEL_HEIGHT: f64 = 165.0;
const LEGEND_HEIGHT: f64 = 30.0;

/// From Okabe and Ito's palette for colour-blind readers.
const NODE_COLOURS: [&str; LAYOUT.len()] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#1d2328"];
const FAULT_COLOUR: &str = "#e3e5e6";
const UPGRADE_COLOUR: &str = "#fdf0b5";

pub(crate) fn draw(history: &History) -> String {
    let height = LEGEND_HEIGHT + PANEL_HEIGHT * RESOURCES.len() as f64;
    let mut parts = vec![
        format!(r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}""#),
        r##"font-family="system-ui, sans-serif" font-size="12" fill="#1d2328">"##.to_owned(),
        rectangle(0.0..WIDTH, 0.0, height, "#ffffff"),
    ];
    let nodes = LAYOUT.map(|member| member.name).into_iter().zip(NODE_COLOURS);
    for (index, (name, colour)) in nodes.chain([("fault", FAULT_COLOUR), ("upgrade", UPGRADE_COLOUR)]).enumerate() {
        let x = LEFT + 100.0 * index as f64;
        parts.push(rectangle(x..x + 16.0, 10.0, 10.0, colour));
        parts.push(text(x + 22.0, 19.0, "start", name));
    }
    for resource in 0..RESOURCES.len() {
        parts.extend(panel(history, resource));
    }
    parts.join("\n") + "\n</svg>\n"
}

fn panel(history: &History, resource: usize) -> Vec<String> {
    let top = LEGEND_HEIGHT + PANEL_HEIGHT * resource as f64 + 26.0;
    let peak = history.samples.iter().flatten().map(|sample| sample.values[resource]).fold(1.0, f64::max);
    let step = round_up(peak / 4.0);
    let steps = (peak / step).ceil();
    let x = |minute: f64| LEFT + PLOT_WIDTH * minute / history.end;
    let y = |value: f64| top + PLOT_HEIGHT * (1.0 - value / (step * steps));
    let band =
        |minutes: &Range<f64>, colour: &str| rectangle(x(minutes.start)..x(minutes.end), top, PLOT_HEIGHT, colour);

    let mut parts = vec![text(LEFT, top - 8.0, "start", RESOURCES[resource].name)];
    parts.push(band(&history.upgrade, UPGRADE_COLOUR));
    parts.extend(history.faults.iter().map(|(_, minutes)| band(minutes, FAULT_COLOUR)));
    for value in multiples(step, step * steps) {
        parts.push(rectangle(LEFT..LEFT + PLOT_WIDTH, y(value), 0.5, "#a9b0b6"));
        parts.push(text(LEFT - 6.0, y(value) + 4.0, "end", &value.to_string()));
    }
    for minute in multiples(round_up(history.end / 10.0), history.end) {
        parts.push(text(x(minute), top + PLOT_HEIGHT + 16.0, "middle", &format!("{minute} min")));
    }
    let point = |sample: &Sample| format!("{:.1},{:.1}", x(sample.minute), y(sample.values[resource]));
    for (samples, colour) in history.samples.iter().zip(NODE_COLOURS) {
        // A restart interrupts the line.
        for process in samples.chunk_by(|left, right| left.pid == right.pid) {
            let points = Vec::from_iter(process.iter().map(point)).join(" ");
            parts.push(format!(r#"<polyline points="{points}" fill="none" stroke="{colour}"/>"#));
        }
    }
    parts
}

fn rectangle(x: Range<f64>, y: f64, height: f64, colour: &str) -> String {
    let width = x.end - x.start;
    format!(r#"<rect x="{:.1}" y="{y:.1}" width="{width:.1}" height="{height}" fill="{colour}"/>"#, x.start)
}

fn text(x: f64, y: f64, anchor: &str, content: &str) -> String {
    format!(r#"<text x="{x:.1}" y="{y:.1}" text-anchor="{anchor}">{content}</text>"#)
}

fn multiples(step: f64, max: f64) -> impl Iterator<Item = f64> {
    (0..=(max / step) as u32).map(move |count| f64::from(count) * step)
}

/// Rounds up to 1, 2 or 5 times a power of ten, and to at least 1.
fn round_up(number: f64) -> f64 {
    let power = 10_f64.powf(number.max(1.0).log10().floor());
    [1.0, 2.0, 5.0].into_iter().map(|factor| factor * power).find(|step| *step >= number).unwrap_or(10.0 * power)
}
