//! Cards, figures and messages.

use maud::{Html, ToHtml, html};

use super::controls::command;
use super::icons::{Icon, Tone, icon};
use super::values::{prose, sentence, text};
use super::wording::{in_past_tense, without_flags};
use crate::PageRequest;

/// A state as word, shape and colour.
pub(crate) fn badge(tone: Tone, word: &str) -> Html {
    html! { span.badge.(tone.class) { (tone.icon()) (text(word)) } }
}

/// Marks a blocked image, from its fields `blocked` and `partly_blocked`. Empty for any other.
pub(crate) fn block_badge(reason: &str, is_partial: bool) -> Html {
    html! { @if let Some(label) = health::images::block_label(reason, is_partial) { (badge(Tone::BAD, label)) } }
}

/// Makes every good badge and meter neutral, so that nothing about a blocked image looks like an approval. In escaped
/// markup, every `<` starts a tag.
pub(crate) fn without_green(markup: Html) -> Html {
    let badge = |tone: Tone| format!("<span class=\"badge {}\">{}", tone.class, tone.icon().into_string());
    let meter = |tone: Tone| format!("<progress class=\"meter {}\"", tone.class);
    let text = markup.into_string().replace(&badge(Tone::GOOD), &badge(Tone::NEUTRAL));
    Html::from_already_escaped(text.replace(&meter(Tone::GOOD), &meter(Tone::NEUTRAL)))
}

/// Marks a repository or prefix that is readable without a login. Empty for any other.
pub(crate) fn public_badge(request: &PageRequest, prefix: &str) -> Html {
    html! {
        @if request.api.is_public(prefix) {
            span.badge.(Tone::WARNING.class) title="Readable without a login" { (icon(Icon::GLOBE)) "Public" }
        }
    }
}

/// A short label that is not a state, such as a platform.
pub(crate) fn chip(label: &str) -> Html {
    html! { span.chip { (text(label)) } }
}

pub(crate) fn card(title: &str, body: Html) -> Html {
    card_with(title, "", html! {}, body)
}

pub(crate) fn card_with(title: &str, description: &str, actions: Html, body: Html) -> Html {
    html! {
        section.card data-key=(title) {
            div.card-head {
                div {
                    h2 { (text(title)) }
                    @if !description.is_empty() { p.muted { (prose(description)) } }
                }
                @if let Some(actions) = non_empty(actions) { div.row { (actions) } }
            }
            div.card-body { (body) }
        }
    }
}

/// A card without a title.
pub(crate) fn panel(body: Html) -> Html {
    html! { section.card { div.card-body { (body) } } }
}

/// A row of headline figures, each made by [`stat`].
pub(crate) fn stats(figures: impl IntoIterator<Item = Html>) -> Html {
    html! { dl.stats { @for figure in figures { (figure) } } }
}

pub(crate) fn stat(label: &str, value: impl ToHtml, note: impl ToHtml) -> Html {
    html! { div { dt { (label) } dd.stat-value { (value) } dd.stat-note { (note) } } }
}

/// Labelled values, one per line.
pub(crate) fn facts(facts: impl IntoIterator<Item = (impl AsRef<str>, Html)>) -> Html {
    html! { dl.facts { @for (label, value) in facts { div { dt { (text(label.as_ref())) } dd { (value) } } } } }
}

/// A bar. Only screen readers get `label`, so print the figures next to it.
pub(crate) fn meter(tone: Tone, label: &str, value: u64, max: u64) -> Html {
    html! { progress.meter.(tone.class) aria-label=(label) value=(value.min(max)) max=(max.max(1)) {} }
}

/// Stands in for an empty list, and says how to fill it.
pub(crate) fn empty(symbol: Icon, title: &str, explanation: &str, action: Html) -> Html {
    html! {
        div.empty {
            span.empty-icon { (icon(symbol)) }
            p.strong { (prose(title)) }
            p.muted { (prose(explanation)) }
            (action)
        }
    }
}

/// Names the regions that lack a change with which the request has taken access away.
pub(crate) fn unapplied(context: &api::Context) -> Option<Html> {
    let unapplied = context.unapplied()?;
    Some(html! {
        div role="alert" { (notice(Tone::WARNING, &sentence(&unapplied.message), "", "")) }
        div.field { p.help { "Confirm it later with" } (command(&unapplied.command)) }
    })
}

pub(crate) fn notice(tone: Tone, title: &str, cause: &str, next_step: &str) -> Html {
    html! {
        div.notice.(tone.class) {
            (tone.icon())
            div {
                p.strong { (prose(title)) }
                @if !cause.is_empty() { p { (prose(cause)) } }
                @if !next_step.is_empty() { p { (prose(next_step)) } }
            }
        }
    }
}

pub(crate) fn disclosure(summary: &str, body: Html) -> Html {
    html! { details.disclosure { summary { (text(summary)) } div.stack { (body) } } }
}

pub(crate) fn warnings<T>(change: &api::Change<T>) -> Html {
    let texts = change.warnings.iter().map(|warning| without_flags(&warning.text));
    let texts = texts.map(|text| if change.dry_run { text } else { in_past_tense(&text) });
    html! { @for text in texts { (notice(Tone::WARNING, &sentence(&text), "", "")) } }
}

pub(crate) fn non_empty(markup: Html) -> Option<Html> {
    Some(markup.into_string()).filter(|text| !text.is_empty()).map(Html::from_already_escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_good_badges_and_meters_become_neutral() {
        let markup = |tone| html! { (badge(tone, "a")) (meter(tone, "b", 1, 1)) (badge(Tone::BAD, "badge good")) };
        assert_eq!(without_green(markup(Tone::GOOD)).into_string(), markup(Tone::NEUTRAL).into_string());
    }
}
