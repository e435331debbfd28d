//! Fills in the placeholders of table.toml, whose header lists them.

const INDEX: &str = "$i";

#[derive(Clone)]
pub(super) struct Values {
    items: usize,
    words: Vec<(&'static str, String)>,
}

impl Values {
    pub(super) fn new(items: usize) -> Values {
        Values { items, words: vec![("$last", items.saturating_sub(1).to_string())] }
    }

    pub(super) fn with(mut self, placeholder: &'static str, value: impl ToString) -> Values {
        self.words.push((placeholder, value.to_string()));
        self
    }

    /// Leaves any `$i` that is outside a repetition.
    pub(super) fn fill(&self, template: &str) -> String {
        let mut text = String::new();
        let mut rest = template;
        while let Some((before, opened)) = rest.split_once("<<")
            && let Some((repeated, after)) = opened.split_once(">>")
        {
            let (item, separator) = repeated.rsplit_once('|').unwrap_or((repeated, ""));
            text.push_str(before);
            text.push_str(&self.for_each_item(item).join(separator));
            rest = after;
        }
        text.push_str(rest);
        self.words.iter().fold(text, |text, (placeholder, value)| text.replace(placeholder, value))
    }

    /// One line for each item if the template has a `$i` of its own, and otherwise a single line.
    pub(super) fn fill_lines(&self, template: &str) -> Vec<String> {
        let line = self.fill(template);
        if line.contains(INDEX) { self.for_each_item(&line) } else { vec![line] }
    }

    fn for_each_item(&self, text: &str) -> Vec<String> {
        (0..self.items).map(|index| text.replace(INDEX, &index.to_string())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetition_stays_in_its_line() {
        let values = Values::new(3).with("$prefix", "team");
        assert_eq!(values.fill_lines("[<<$prefix-$i|, >>] <<$i>> $last"), ["[team-0, team-1, team-2] 012 2"]);
    }

    #[test]
    fn index_outside_a_repetition_repeats_the_line() {
        assert_eq!(Values::new(2).fill_lines("GET /$i"), ["GET /0", "GET /1"]);
    }
}
