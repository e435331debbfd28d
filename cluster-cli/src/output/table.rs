//! Text tables with aligned columns, two spaces apart, and optional colour per cell.

use anstyle::AnsiColor;
use domain::text::escape;
use unicode_width::UnicodeWidthStr as _;

/// The colour of a piece of text, named by its meaning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Style {
    #[default]
    Plain,
    Good,
    Warn,
    Bad,
    Dim,
}

impl Style {
    fn ansi(self) -> anstyle::Style {
        match self {
            Style::Plain => anstyle::Style::new(),
            Style::Good => AnsiColor::Green.on_default(),
            Style::Warn => AnsiColor::Yellow.on_default(),
            Style::Bad => AnsiColor::Red.on_default(),
            Style::Dim => anstyle::Style::new().dimmed(),
        }
    }

    /// Wraps `text` in this style's escape sequences if `colour` is set.
    pub(crate) fn paint(self, text: &str, colour: bool) -> String {
        if colour { format!("{0}{text}{0:#}", self.ansi()) } else { text.to_owned() }
    }

    /// Every escape sequence that [`Style::paint`] writes.
    pub(super) fn escape_sequences() -> impl Iterator<Item = String> {
        let styles = [Style::Good, Style::Warn, Style::Bad, Style::Dim].into_iter();
        styles.map(|style| style.ansi().to_string()).chain([anstyle::Reset.to_string()])
    }
}

/// A table cell. The constructors escape control characters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cell {
    pub(crate) text: String,
    pub(crate) style: Style,
    align_right: bool,
}

impl Cell {
    pub(crate) fn styled(text: impl Into<String>, style: Style) -> Self {
        Cell { text: escape(&text.into()).into_owned(), style, align_right: false }
    }

    /// Creates a cell that shows a dash if `text` is empty.
    pub(crate) fn or_dash(text: &str) -> Self {
        Cell::from(if text.is_empty() { super::units::DASH } else { text })
    }

    /// Creates a right-aligned cell.
    pub(crate) fn number(text: impl Into<String>) -> Self {
        Cell { text: escape(&text.into()).into_owned(), style: Style::Plain, align_right: true }
    }
}

impl<T: Into<String>> From<T> for Cell {
    fn from(text: T) -> Self {
        Cell { text: escape(&text.into()).into_owned(), ..Cell::default() }
    }
}

/// Renders rows under a heading, each line indented by two spaces.
pub(crate) fn render(heading: &[&str], rows: impl IntoIterator<Item = Vec<Cell>>, colour: bool) -> String {
    let rows = Vec::from_iter(rows);
    let heading = heading.iter().enumerate().map(|(column, title)| Cell {
        align_right: rows.first().and_then(|row| row.get(column)).is_some_and(|cell| cell.align_right),
        ..Cell::styled(*title, Style::Dim)
    });
    let heading = Vec::from_iter(heading);
    let lines = || std::iter::once(&heading).chain(&rows);
    let mut widths: Vec<usize> = Vec::new();
    for line in lines() {
        widths.resize(widths.len().max(line.len()), 1);
        widths.iter_mut().zip(line).for_each(|(width, cell)| *width = cell.text.width().max(*width));
    }
    let mut table = String::new();
    for line in lines() {
        let start = table.len();
        for (cell, width) in line.iter().zip(&widths) {
            let padding = width - cell.text.width();
            let (before, after) = if cell.align_right { (padding, 0) } else { (0, padding) };
            table.extend(std::iter::repeat_n(' ', 2 + before));
            table += &cell.style.paint(&cell.text, colour);
            table.extend(std::iter::repeat_n(' ', after));
        }
        table.truncate(start + table[start..].trim_end().len());
        table.push('\n');
    }
    table
}

/// Like [`render`], after a blank line. Returns nothing if there are no rows.
pub(crate) fn section(heading: &[&str], rows: impl IntoIterator<Item = Vec<Cell>>, colour: bool) -> String {
    let rows = Vec::from_iter(rows);
    if rows.is_empty() { String::new() } else { format!("\n{}", render(heading, rows, colour)) }
}

/// Like [`render`], but returns the line `empty` if there are no rows.
pub(crate) fn render_or(empty: &str, heading: &[&str], rows: impl Iterator<Item = Vec<Cell>>, colour: bool) -> String {
    let rows = Vec::from_iter(rows);
    if rows.is_empty() { format!("{empty}\n") } else { render(heading, rows, colour) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_align_without_trailing_spaces() {
        let rows = vec![
            vec!["paris".into(), Cell::number("128"), "–".into()],
            vec!["virginia".into(), Cell::number("7"), "2 · 61.4 MB".into()],
        ];
        let table = render(&["REGION", "REVISION", "BACKLOG"], rows, false);
        let expected = "  REGION    REVISION  BACKLOG\n  paris          128  –\n  virginia         7  2 · 61.4 MB\n";
        assert_eq!(table, expected);
    }

    #[test]
    fn colour_does_not_affect_column_width() {
        let rows = vec![vec![Cell::styled("down", Style::Bad), "x".into()], vec!["ready".into(), "y".into()]];
        let table = render(&["STATE", "Z"], rows, true);
        assert!(table.contains("\x1b[31mdown\x1b[0m   x\n  ready  y\n"), "{table:?}");
    }

    #[test]
    fn columns_use_the_display_width_of_escaped_text() {
        let rows = ["東京", "e\u{301}", "a\nb"].map(|name| vec![name.into(), "x".into()]);
        assert_eq!(render(&["A", "B"], rows, false), "  A     B\n  東京  x\n  e\u{301}     x\n  a\\nb  x\n");
    }
}
