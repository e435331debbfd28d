//! Statistics and Markdown output.

/// The nearest-rank percentile of at least one sample.
pub(crate) fn percentile(samples: impl IntoIterator<Item = f64>, percent: usize) -> f64 {
    let mut sorted: Vec<f64> = samples.into_iter().collect();
    sorted.sort_by(f64::total_cmp);
    sorted[(sorted.len() * percent).div_ceil(100).max(1) - 1]
}

/// With an even number of samples, this is the mean of the middle two.
pub(crate) fn median(samples: impl IntoIterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = samples.into_iter().collect();
    sorted.sort_by(f64::total_cmp);
    f64::midpoint(sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2])
}

/// Formats the median and the range, as in `1.50 × (1.40–1.70)`.
pub(crate) fn summary(samples: &[f64], unit: &str) -> String {
    let [lowest, highest] = [0, 100].map(|percent| number(percentile(samples.iter().copied(), percent)));
    let range = if samples.len() > 1 { format!(" ({lowest}–{highest})") } else { String::new() };
    format!("{} {unit}{range}", number(median(samples.iter().copied())))
}

/// Formats a number with fewer decimals the larger it is.
pub(crate) fn number(value: f64) -> String {
    match value {
        ..0.1 => format!("{value:.3}"),
        ..10.0 => format!("{value:.2}"),
        ..100.0 => format!("{value:.1}"),
        _ => {
            let mut digits = format!("{value:.0}");
            for position in (1..digits.len().saturating_sub(2)).rev().step_by(3) {
                digits.insert(position, ',');
            }
            digits
        }
    }
}

/// Starts a table whose first column is text, and whose other columns are figures.
pub(crate) fn print_header(columns: &[&str]) {
    println!("\n| {} |\n| --- |{}", columns.join(" | "), " --: |".repeat(columns.len() - 1));
}

/// A measurement, its result and its target.
pub(crate) struct Row(pub(crate) String, pub(crate) String, pub(crate) String);

impl Row {
    pub(crate) fn new(name: impl Into<String>, result: String, target: impl Into<String>) -> Row {
        let name = name.into();
        eprintln!("{name}: {result}");
        Row(name, result, target.into())
    }
}

pub(crate) fn print_rows(title: &str, rows: &[Row]) {
    println!("\n## {title}");
    print_header(&["Measurement", "Result", "Target"]);
    for Row(name, result, target) in rows {
        println!("| {name} | {result} | {target} |");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_has_the_median_and_the_range() {
        assert_eq!(summary(&[4.0, 1.0, 2.0, 30.0], "s"), "3.00 s (1.00–30.0)");
        assert_eq!(summary(&[1.5], "×"), "1.50 ×");
    }

    #[test]
    fn large_numbers_have_thousands_separators() {
        assert_eq!([284.2, 999.6, 124_438.0, 1e6].map(number), ["284", "1,000", "124,438", "1,000,000"]);
    }
}
