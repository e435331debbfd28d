//! SVG charts of request outcomes, latency and throughput over time, overlaid with the faults.

use std::fmt::Write as _;

use crate::checker::display;
use crate::journal::{Fault, Injection, Journal, percentile};
use crate::observations::Completion;

use super::markup::escape;
use super::points::{Axis, Point, windows};

/// All dimensions are SVG pixels, which the page scales.
const WIDTH: f64 = 1080.0;
const LEFT: f64 = 92.0;
const RIGHT: f64 = 14.0;
const PLOT: f64 = WIDTH - LEFT - RIGHT;

struct Chart {
    text: String,
    height: f64,
}

impl Chart {
    fn new() -> Chart {
        Chart { text: String::new(), height: 0.0 }
    }

    fn add(&mut self, part: std::fmt::Arguments<'_>) {
        self.text.write_fmt(part).expect("writing to a string never fails");
        self.text.push('\n');
    }

    fn finish(self, label: &str) -> String {
        format!(
            "<svg viewBox=\"0 0 {WIDTH} {:.0}\" role=\"img\" aria-label=\"{}\">\n{}</svg>\n",
            self.height,
            escape(label),
            self.text
        )
    }

    /// Draws the time axis at the bottom, with grid lines up to `top`.
    fn draw_time_axis(&mut self, axis: &Axis, top: f64) {
        let length = (axis.end - axis.begin) as f64 / 1e9;
        let step = [1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1200.0, 3600.0];
        let step = step.into_iter().find(|step| length / step <= 12.0).unwrap_or(7200.0);
        let mut second = 0.0;
        while second <= length {
            let x = LEFT + PLOT * second / length;
            let (bottom, below) = (self.height, self.height + 15.0);
            // Insert first, so that the grid is behind everything else.
            self.text.insert_str(0, &format!("<path class=\"grid\" d=\"M{x:.1} {top:.1}V{bottom:.1}\"/>\n"));
            self.add(format_args!("<text x=\"{x:.1}\" y=\"{below:.1}\" text-anchor=\"middle\">{second:.0} s</text>"));
            second += step;
        }
        self.height += 22.0;
    }

    /// Shades the intervals in which a fault was active.
    fn shade(&mut self, journal: &Journal, axis: &Axis, (top, height): (f64, f64)) {
        for (begin, end) in windows(journal) {
            let (x, to) = (LEFT + PLOT * axis.position(begin), LEFT + PLOT * axis.position(end));
            if to > x {
                let width = to - x;
                self.add(format_args!(
                    "<rect class=\"shade\" x=\"{x:.1}\" y=\"{top:.1}\" width=\"{width:.1}\" height=\"{height:.1}\"/>"
                ));
            }
        }
    }
}

const BARS_HEIGHT: f64 = 46.0;
const FAULT_HEIGHT: f64 = 13.0;

/// Draws a timeline per member: requests by outcome, with the member's faults below.
pub(super) fn timelines(journal: &Journal, members: &[String], points: &[Point], axis: &Axis) -> String {
    let mut chart = Chart::new();
    let counts = |member_index: usize| {
        let mut counts = vec![[0_usize; 3]; axis.buckets];
        for point in points.iter().filter(|point| point.member_index == member_index) {
            if let Some(bucket) = axis.bucket(point.end) {
                counts[bucket][point.completion as usize] += 1;
            }
        }
        counts
    };
    let all: Vec<Vec<[usize; 3]>> = (0..members.len()).map(counts).collect();
    let max = all.iter().flatten().map(|counts| counts.iter().sum::<usize>()).max().unwrap_or(1).max(1) as f64;
    let width = PLOT / axis.buckets as f64;
    for (member, counts) in members.iter().zip(&all) {
        let top = chart.height + 8.0;
        let bottom = top + BARS_HEIGHT;
        let name = escape(member);
        chart.add(format_args!(
            "<text class=\"name\" x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">{name}</text>",
            LEFT - 10.0,
            bottom - 4.0
        ));
        for (bucket, counts) in counts.iter().enumerate() {
            let x = LEFT + width * bucket as f64;
            let mut y = bottom;
            for (class, count) in ["done", "refused", "unknown"].iter().zip(counts).filter(|(_, count)| **count > 0) {
                let height = (BARS_HEIGHT * *count as f64 / max).max(1.0);
                y -= height;
                let width = (width - 0.6).max(0.6);
                chart.add(format_args!(
                    "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\"/>"
                ));
            }
        }
        chart.add(format_args!("<path class=\"axis\" d=\"M{LEFT} {bottom:.1}H{:.1}\"/>", LEFT + PLOT));
        chart.height = bottom + 3.0;
        draw_faults(&mut chart, journal, member, axis);
        chart.height += 6.0;
    }
    chart.draw_time_axis(axis, 4.0);
    chart.finish("Requests and faults of each member over time")
}

/// Draws a member's faults, stacking those that overlap.
fn draw_faults(chart: &mut Chart, journal: &Journal, member: &str, axis: &Axis) {
    let hit = |fault: &&Fault| {
        fault.outcome == Injection::Done
            && (fault.members.is_empty() || fault.members.iter().any(|name| name == member))
    };
    let mut rows: Vec<f64> = Vec::new();
    for fault in journal.faults.iter().filter(hit) {
        let x = LEFT + PLOT * axis.position(fault.span.begin);
        let width = (LEFT + PLOT * axis.position(fault.span.end) - x).max(2.0);
        let row = rows.iter().position(|end| *end <= x).unwrap_or(rows.len());
        if row == rows.len() {
            rows.push(0.0);
        }
        rows[row] = x + width + 1.0;
        let y = chart.height + FAULT_HEIGHT * row as f64;
        let name = escape(&fault.span.name);
        let (from, to) = (display::format_seconds(fault.span.begin), display::format_seconds(fault.span.end));
        chart.add(format_args!(
            "<g><title>{name}, {from} to {to}</title>\
             <rect class=\"fault\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{:.1}\" rx=\"2\"/>",
            FAULT_HEIGHT - 2.0
        ));
        // A character is about 5.4 pixels wide.
        if width > 6.0 + 5.4 * fault.span.name.len() as f64 {
            chart.add(format_args!("<text class=\"label\" x=\"{:.1}\" y=\"{:.1}\">{name}</text>", x + 3.0, y + 8.6));
        }
        chart.add(format_args!("</g>"));
    }
    chart.height += FAULT_HEIGHT * rows.len().max(1) as f64;
}

const PANEL_HEIGHT: f64 = 130.0;
/// The range of the latency axis, as log10 of milliseconds.
const DECADES: (f64, f64) = (0.0, 4.0);

/// Plots the p50 and p99 latency of reads or writes.
pub(super) fn latency(journal: &Journal, points: &[Point], axis: &Axis, is_write: bool) -> String {
    let mut chart = Chart::new();
    let top = 8.0;
    chart.shade(journal, axis, (top, PANEL_HEIGHT));
    let y = |ms: f64| {
        let share = (ms.max(0.001).log10() - DECADES.0) / (DECADES.1 - DECADES.0);
        top + PANEL_HEIGHT * (1.0 - share.clamp(0.0, 1.0))
    };
    for (ms, label) in [(1.0, "1 ms"), (10.0, "10 ms"), (100.0, "100 ms"), (1000.0, "1 s"), (10_000.0, "10 s")] {
        let y = y(ms);
        chart.add(format_args!("<path class=\"grid\" d=\"M{LEFT} {y:.1}H{:.1}\"/>", LEFT + PLOT));
        chart.add(format_args!(
            "<text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">{label}</text>",
            LEFT - 8.0,
            y + 4.0
        ));
    }
    let mut latencies = vec![Vec::new(); axis.buckets];
    for point in points.iter().filter(|point| point.is_write == is_write && point.completion == Completion::Done) {
        if let Some(bucket) = axis.bucket(point.end) {
            latencies[bucket].push(point.latency_ns);
        }
    }
    latencies.iter_mut().for_each(|latencies| latencies.sort_unstable());
    for (class, percent) in [("p99", 99), ("p50", 50)] {
        let ms = latencies.iter().map(|latencies| percentile(latencies, percent).map(|ns| y(ns as f64 / 1e6)));
        line(&mut chart, class, ms);
    }
    chart.height = top + PANEL_HEIGHT;
    chart.draw_time_axis(axis, top);
    chart.finish(if is_write { "Latency of writes" } else { "Latency of reads" })
}

/// Draws a line with one point per time bucket. Empty buckets leave a gap.
fn line(chart: &mut Chart, class: &str, heights: impl ExactSizeIterator<Item = Option<f64>>) {
    let width = PLOT / heights.len() as f64;
    let (mut path, mut is_down) = (String::new(), false);
    for (bucket, height) in heights.enumerate() {
        if let Some(y) = height {
            let x = LEFT + width * (bucket as f64 + 0.5);
            let step = if is_down { "L" } else { "M" };
            // The short horizontal segment makes an isolated point visible.
            write!(path, "{step}{x:.1} {y:.1}h0.1").expect("writing to a string never fails");
        }
        is_down = height.is_some();
    }
    chart.add(format_args!("<path class=\"line {class}\" d=\"{path}\"/>"));
}

/// Plots completed and failed requests per second, summed over all members.
pub(super) fn throughput(journal: &Journal, points: &[Point], axis: &Axis) -> String {
    let mut chart = Chart::new();
    let top = 8.0;
    chart.shade(journal, axis, (top, PANEL_HEIGHT));
    let mut counts = vec![[0_usize; 2]; axis.buckets];
    for point in points {
        if let Some(bucket) = axis.bucket(point.end) {
            counts[bucket][usize::from(point.completion != Completion::Done)] += 1;
        }
    }
    let rate = |count: usize| count as f64 / axis.bucket_seconds();
    let max = counts.iter().map(|counts| rate(counts[0].max(counts[1]))).fold(1.0, f64::max);
    let step = round_step(max / 4.0);
    let y = |rate: f64| top + PANEL_HEIGHT * (1.0 - rate / (step * 4.0).max(max));
    for line in 0..=4 {
        let value = step * f64::from(line);
        let y = y(value);
        chart.add(format_args!("<path class=\"grid\" d=\"M{LEFT} {y:.1}H{:.1}\"/>", LEFT + PLOT));
        chart.add(format_args!(
            "<text x=\"{:.1}\" y=\"{:.1}\" text-anchor=\"end\">{value:.0}/s</text>",
            LEFT - 8.0,
            y + 4.0
        ));
    }
    line(&mut chart, "answered", counts.iter().map(|counts| Some(y(rate(counts[0])))));
    line(&mut chart, "unanswered", counts.iter().map(|counts| Some(y(rate(counts[1])))));
    chart.height = top + PANEL_HEIGHT;
    chart.draw_time_axis(axis, top);
    chart.finish("Requests per second")
}

/// Rounds up to a convenient axis step.
pub(crate) fn round_step(number: f64) -> f64 {
    let ten = 10_f64.powf(number.max(1.0).log10().floor());
    [1.0, 2.0, 2.5, 5.0, 10.0].into_iter().map(|factor| factor * ten).find(|round| *round >= number).unwrap_or(ten)
}

#[cfg(test)]
mod test {
    #[test]
    fn steps_of_an_axis_are_round() {
        assert_eq!([0.3, 1.0, 3.0, 12.0, 26.0, 99.0].map(super::round_step), [1.0, 1.0, 5.0, 20.0, 50.0, 100.0]);
    }
}
