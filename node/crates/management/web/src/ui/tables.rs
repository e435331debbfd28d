//! Tables whose rows become labelled stacks on a phone.

use maud::{Markup, PreEscaped, Render, html};

struct Column<'a> {
    name: &'a str,
    is_numeric: bool,
    is_optional: bool,
}

impl Column<'_> {
    fn parse(heading: &str) -> Column<'_> {
        let name = heading.trim_start_matches(['>', '~']);
        let flags = &heading[..heading.len() - name.len()];
        Column { name, is_numeric: flags.contains('>'), is_optional: flags.contains('~') }
    }

    fn cell_attributes(&self) -> String {
        let numeric = if self.is_numeric { " data-numeric" } else { "" };
        let optional = if self.is_optional { " data-optional" } else { "" };
        format!(" data-label=\"{}\"{numeric}{optional}", self.name.render().0)
    }
}

/// A table of plain `tr` and `td` rows. A heading that starts with `>` is aligned right, and one with `~` is hidden on
/// phones. An empty heading marks the column of buttons.
pub(crate) fn table(label: &str, headings: &[&str], rows: Markup) -> Markup {
    let columns: Vec<Column> = headings.iter().map(|heading| Column::parse(heading)).collect();
    html! {
        // A wide table scrolls, which a keyboard can only do if it takes the focus.
        div.table role="group" aria-label=(label) tabindex="0" {
            table aria-label=(label) {
                thead { tr {
                    @for column in &columns {
                        th scope="col" data-numeric[column.is_numeric] data-optional[column.is_optional] {
                            @if column.name.is_empty() { span.sr-only { "Actions" } } @else { (column.name) }
                        }
                    }
                } }
                tbody { (label_cells(&rows, &columns)) }
            }
        }
    }
}

/// A [`table`], or `fallback` if there are no rows.
pub(crate) fn table_or(fallback: Markup, label: &str, headings: &[&str], rows: Markup) -> Markup {
    if rows.0.is_empty() { fallback } else { table(label, headings, rows) }
}

/// Gives each cell its column's attributes, which CSS cannot look up. In escaped markup, every `<` starts a tag.
fn label_cells(rows: &Markup, columns: &[Column]) -> Markup {
    let attributes: Vec<String> = columns.iter().map(Column::cell_attributes).collect();
    let mut labelled = String::with_capacity(rows.0.len() * 2);
    let (mut column, mut nested_tables) = (0, 0);
    for part in rows.0.split_inclusive('<') {
        let (tag, rest) = part.split_at(part.find([' ', '>']).unwrap_or(0));
        labelled.push_str(tag);
        match (tag, nested_tables) {
            ("table", _) => nested_tables += 1,
            ("/table", _) => nested_tables -= 1,
            ("tr", 0) => column = 0,
            ("td" | "th", 0) => {
                labelled.push_str(attributes.get(column).map_or("", String::as_str));
                column += 1;
            }
            _ => {}
        }
        labelled.push_str(rest);
    }
    PreEscaped(labelled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_get_the_escaped_name_of_their_column() {
        let rows = html! { @for _ in 0..2 { tr { td { "<td>" } td.muted { "1" } } } };
        let labelled = label_cells(&rows, &["\"A", ">B"].map(Column::parse));
        let row =
            r#"<tr><td data-label="&quot;A">&lt;td&gt;</td><td data-label="B" data-numeric class="muted">1</td></tr>"#;
        assert_eq!(labelled.0, row.repeat(2));
    }
}
