//! Draws a line chart as an SVG file.

use crate::report::round_step;

pub(super) const GREY: &str = "#66707a";
pub(super) const RED: &str = "#b3321e";
pub(super) const BLUE: &str = "#1f66a8";
pub(super) const GREEN: &str = "#2c7a4b";
const TEXT: &str = "#1d2328";

// All dimensions are SVG pixels.
const WIDTH: f64 = 760.0;
const HEIGHT: f64 = 400.0;
const LEFT: f64 = 60.0;
const RIGHT: f64 = 480.0;
const TOP: f64 = 92.0;
const BOTTOM: f64 = 340.0;
const LABEL_HEIGHT: f64 = 17.0;

pub(super) struct Chart {
    pub(super) title: String,
    pub(super) note: String,
    pub(super) x_label: &'static str,
    /// The position and the label of each measurement, from left to right.
    pub(super) ticks: Vec<(f64, String)>,
    pub(super) y_label: &'static str,
    pub(super) unit: &'static str,
    /// The y axis reaches at least this value.
    pub(super) y_max: f64,
    pub(super) lines: Vec<Line>,
}

pub(super) struct Line {
    pub(super) name: &'static str,
    /// A grey line is a reference, and is dashed.
    pub(super) colour: &'static str,
    /// One for each tick.
    pub(super) values: Vec<f64>,
}

impl Chart {
    /// The background is opaque, so that the page's theme does not affect the contrast.
    pub(super) fn draw(&self) -> Result<String, String> {
        let Chart { title, note, ticks, lines, unit, .. } = self;
        let ((first, _), (last, _)) = ticks.first().zip(ticks.last()).ok_or("cannot draw a plot without results")?;
        let highest = lines.iter().flat_map(|line| line.values.clone()).fold(self.y_max.max(1.0), f64::max);
        let step = round_step(highest / 5.0);
        let steps = (highest / step).ceil();
        let x = |position: f64| LEFT + (RIGHT - LEFT) * (position - first) / (last - first).max(1.0);
        let y = |value: f64| BOTTOM - (BOTTOM - TOP) * value / (step * steps);

        let mut parts = vec![
            format!(
                "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" width=\"{WIDTH}\" \
                 height=\"{HEIGHT}\" role=\"img\" font-family=\"system-ui, sans-serif\" font-size=\"13\">"
            ),
            format!("<title>{title}</title>"),
            format!("<rect width=\"{WIDTH}\" height=\"{HEIGHT}\" rx=\"8\" fill=\"#ffffff\"/>"),
            format!("<text x=\"16\" y=\"28\" font-size=\"16\" font-weight=\"600\" fill=\"{TEXT}\">{title}</text>"),
            text(16.0, 48.0, "start", GREY, note),
            text(16.0, TOP - 16.0, "start", TEXT, &format!("{} ({unit})", self.y_label)),
            text((LEFT + RIGHT) / 2.0, BOTTOM + 44.0, "middle", TEXT, self.x_label),
        ];
        for value in (0..=steps as u32).map(|number| step * f64::from(number)) {
            parts.push(format!("<path d=\"M{LEFT} {:.1}H{RIGHT}\" stroke=\"#e3e5e6\"/>", y(value)));
            parts.push(text(LEFT - 10.0, y(value) + 4.0, "end", GREY, &value.to_string()));
        }
        for (position, label) in ticks {
            parts.push(text(x(*position), BOTTOM + 22.0, "middle", GREY, label));
        }
        let ends = Vec::from_iter(lines.iter().map(|line| line.values[ticks.len() - 1]));
        let label_heights = separate(ends.iter().map(|end| y(*end)).collect());
        for (index, Line { name, colour, values }) in lines.iter().enumerate() {
            let mut corners = Vec::new();
            for ((position, _), value) in ticks.iter().zip(values) {
                let (x, y) = (x(*position), y(*value));
                corners.push(format!("{x:.1},{y:.1}"));
                parts.push(format!("<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3.5\" fill=\"{colour}\"/>"));
            }
            let dashes = if *colour == GREY { "6 4" } else { "none" };
            parts.push(format!(
                "<polyline points=\"{}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\" \
                 stroke-dasharray=\"{dashes}\"/>",
                corners.join(" ")
            ));
            let decimals = usize::from(ends[index] < 10.0);
            let label = format!("{name}: {:.decimals$} {unit}", ends[index]);
            parts.push(text(RIGHT + 18.0, label_heights[index] + 4.0, "start", colour, &label));
        }
        Ok(parts.join("\n") + "\n</svg>\n")
    }
}

fn text(x: f64, y: f64, anchor: &str, colour: &str, content: &str) -> String {
    format!("<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\" fill=\"{colour}\">{content}</text>")
}

/// Moves labels down until none overlaps the one above it.
fn separate(mut heights: Vec<f64>) -> Vec<f64> {
    let mut order = Vec::from_iter(0..heights.len());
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
    use super::separate;

    #[test]
    fn labels_of_close_lines_do_not_overlap() {
        assert_eq!(separate(vec![105.0, 300.0, 110.0, 100.0]), [117.0, 300.0, 134.0, 100.0]);
    }
}
