//! Text, numbers and times.

use domain::calendar::{format_rfc3339, format_utc};
use domain::text::escape;
pub(crate) use health::units::{bytes as format_size, thousands as format_count};
use maud::{Html, html};

/// A user's text. Invisible characters are spelled out, and right-to-left text cannot reorder its neighbours.
pub(crate) fn text(value: &str) -> Html {
    html! { bdi { (escape(value)) } }
}

pub(crate) fn code(value: &str) -> Html {
    html! { code { (escape(value)) } }
}

/// A message in which backticks enclose names and commands.
pub(crate) fn prose(message: &str) -> Html {
    if message.matches('`').count() % 2 == 1 {
        return text(message);
    }
    html! {
        @for (index, part) in message.split('`').enumerate() {
            @if index % 2 == 1 { (code(part)) } @else { (escape(part)) }
        }
    }
}

/// Turns an error message or hint into a sentence, with a capital letter and a full stop.
pub(crate) fn sentence(message: &str) -> String {
    let mut sentence = message.to_owned();
    let starts_with_word = message.split(' ').next().is_some_and(|word| word.chars().all(char::is_alphabetic));
    if let Some(first) = sentence.get_mut(..1).filter(|_| starts_with_word) {
        first.make_ascii_uppercase();
    }
    if !message.is_empty() && !message.ends_with(['.', '?', ':']) {
        sentence.push('.');
    }
    sentence
}

/// The first 12 digits, as `docker images` prints them.
pub(crate) fn short_digest(digest: &str) -> &str {
    let digits = digest.split_once(':').map_or(digest, |(_, digits)| digits);
    digits.get(..12).unwrap_or(digits)
}

/// Names an image in a title.
pub(crate) fn short_name(repository: &str, reference: &str) -> String {
    if reference.contains(':') {
        format!("{repository}@{}", short_digest(reference))
    } else {
        format!("{repository}:{reference}")
    }
}

pub(crate) fn digest(digest: &str) -> Html {
    html! { code.digest title=(digest) { (short_digest(digest)) } }
}

pub(crate) fn none() -> Html {
    html! { span.muted.none { "–" } }
}

pub(crate) fn size(bytes: u64) -> Html {
    html! { data value=(bytes) title=(plural(bytes, "byte", "bytes")) { (format_size(bytes)) } }
}

pub(crate) fn count(number: u64) -> Html {
    html! { data value=(number) { (format_count(number)) } }
}

pub(crate) fn plural(number: u64, one: &str, many: &str) -> String {
    format!("{} {}", format_count(number), if number == 1 { one } else { many })
}

/// A duration, rounded to one unit.
pub(crate) fn format_duration(ms: u64) -> String {
    let rounded = |unit_ms: u64| ms.saturating_add(unit_ms / 2) / unit_ms;
    match ms / 1000 {
        0 => format!("{ms} ms"),
        1..60 => format!("{} s", ms / 1000),
        60..3570 => format!("{} min", rounded(60_000)),
        3570..171_000 => format!("{} h", rounded(3_600_000)),
        _ => plural(rounded(86_400_000), "day", "days"),
    }
}

pub(crate) fn duration(ms: u64) -> Html {
    html! { data value=(ms) { (format_duration(ms)) } }
}

fn format_relative(at_ms: u64, now_ms: u64) -> String {
    match at_ms.abs_diff(now_ms) {
        ..5000 => "just now".to_owned(),
        distance if at_ms < now_ms => format!("{} ago", format_duration(distance)),
        distance => format!("in {}", format_duration(distance)),
    }
}

/// A time relative to the node's clock, which the browser's may differ from. Zero means never.
pub(crate) fn ago(at_ms: u64) -> Html {
    if at_ms == 0 {
        return html! { span.muted { "never" } };
    }
    let relative = format_relative(at_ms, runtime::clock::wall_ms());
    html! { time datetime=(format_rfc3339(at_ms)) title={ (format_utc(at_ms)) " UTC" } { (relative) } }
}

pub(crate) fn timestamp(at_ms: u64) -> Html {
    html! { time datetime=(format_rfc3339(at_ms)) { (format_utc(at_ms)) " UTC" } }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{ProptestConfig, proptest};

    use super::*;

    #[test]
    fn relative_times_round_to_the_nearest_unit() {
        let now = 1_000_000_000;
        let times = [now + 900, now - 59_900, now - 3_590_000, now + 604_790_000].map(|at| format_relative(at, now));
        assert_eq!(times, ["just now", "59 s ago", "1 h ago", "in 7 days"]);
    }

    #[test]
    fn sentence_keeps_the_case_of_a_repository_name() {
        assert_eq!(["no such tag", "team/app is full", ""].map(sentence), ["No such tag.", "team/app is full.", ""]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(1000))]
        #[test]
        fn user_text_contains_no_markup_or_invisible_characters(
            value in "(<script>|\"><img onerror=|</bdi>x<|[`\u{202e}\u{2067}\n\0]|.){0,12}"
        ) {
            for markup in [text(&value), code(&value), prose(&value)] {
                let own_tags = ["<bdi>", "</bdi>", "<code>", "</code>"];
                let rest = own_tags.iter().fold(markup.into_string(), |html, tag| html.replace(tag, ""));
                assert!(!rest.contains(['<', '>', '"']) && !rest.contains(domain::text::is_unprintable), "{rest}");
            }
        }
    }
}
