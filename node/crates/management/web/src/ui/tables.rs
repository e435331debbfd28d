//! Tables whose rows become labelled stacks on a phone.

use maud::{Html, ToHtml, html};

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
        format!(" data-label=\"{}\"{numeric}{optional}", self.name.to_html().into_string())
    }
}

/// A table of plain `tr` and `td` rows. A heading that starts with `>` is aligned right, and one with `~` is hidden on
/// phones. An empty heading marks the column of buttons.
pub(crate) fn table(label: &str, headings: &[&str], rows: Html) -> Html {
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
                tbody { (label_cells(&rows.into_string(), &columns)) }
            }
        }
    }
}

/// A [`table`], or `fallback` if there are no rows.
pub(crate) fn table_or(fallback: Html, label: &str, headings: &[&str], rows: Html) -> Html {
    super::non_empty(rows).map_or(fallback, |rows| table(label, headings, rows))
}

/// Gives each cell its column's attributes, which CSS cannot look up. In escaped markup, every `<` starts a tag.
fn label_cells(rows: &str, columns: &[Column]) -> Html {
    let attributes: Vec<String> = columns.iter().map(Column::cell_attributes).collect();
    let mut labelled = String::with_capacity(rows.len() * 2);
    let (mut column, mut nested_tables) = (0, 0);
    for part in rows.split_inclusive('<') {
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
    Html::from_already_escaped(labelled)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_get_the_escaped_name_of_their_column() {
        let rows = html! { @for _ in 0..2 { tr { td { "<td>" } td.muted { "1" } } } };
        let labelled = label_cells(&rows.into_string(), &["\"A", ">B"].map(Column::parse));
        let row =
            r#"<tr><td data-label="&quot;A">&lt;td&gt;</td><td data-label="B" data-numeric class="muted">1</td></tr>"#;
        assert_eq!(labelled.into_string(), row.repeat(2));
    }
}
