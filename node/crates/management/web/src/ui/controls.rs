//! Buttons, tabs, search boxes and paging. All but the copy button work without JavaScript.

use maud::{Html, html};

use super::icons::{Icon, icon};
use crate::PageRequest;

pub(crate) fn button(label: &str, href: &str) -> Html {
    html! { a.button href=(href) { (label) } }
}

pub(crate) fn primary_button(symbol: Icon, label: &str, href: &str) -> Html {
    html! { a.button.primary href=(href) { (icon(symbol)) (label) } }
}

pub(crate) fn danger_button(label: &str, href: &str) -> Html {
    html! { a.button.danger href=(href) { (label) } }
}

/// A command line with a copy button. Quote its words with [`super::shell`].
pub(crate) fn command(line: &str) -> Html {
    html! { div.copyable.command { code { (line) } (copy_button("command")) } }
}

/// A value with a copy button. `label` names the value for screen readers.
pub(crate) fn copyable(label: &str, value: &str) -> Html {
    html! { div.copyable { code { (value) } (copy_button(label)) } }
}

fn copy_button(label: &str) -> Html {
    let label = format!("Copy {label}");
    html! {
        button.icon-button.needs-script type="button" data-copy aria-label=(label) title=(label) { (icon(Icon::COPY)) }
    }
}

/// Links to the views of one page: text, URL and whether it is the current view.
pub(crate) fn tabs(label: &str, tabs: impl IntoIterator<Item = (impl AsRef<str>, String, bool)>) -> Html {
    html! {
        nav.tabs aria-label=(label) {
            @for (text, href, is_current) in tabs {
                a href=(href) aria-current=[is_current.then_some("page")] { (text.as_ref()) }
            }
        }
    }
}

/// A search box that sets `param`. It keeps the other parameters, but returns to the first page.
pub(crate) fn search(request: &PageRequest, param: &str, placeholder: &str) -> Html {
    let kept = request.params.iter().filter(|(name, _)| ![param, "after", "before"].contains(name));
    html! {
        form.search role="search" aria-label=(placeholder) action=(request.path) {
            (icon(Icon::SEARCH))
            input type="search" id={ "search-" (param) } name=(param) value=(request.get(param)) maxlength="255"
                placeholder=(placeholder) aria-label=(placeholder) autocomplete="off" autocapitalize="none"
                spellcheck="false";
            @for (name, value) in kept { input type="hidden" name=(name) value=(value); }
            button.sr-only tabindex="-1" { "Search" }
        }
    }
}

/// Links to the first and the next page of a list whose cursor is in `param`.
pub(crate) fn pager(request: &PageRequest, param: &str, next_cursor: Option<&str>) -> Html {
    let next_cursor = next_cursor.filter(|cursor| !cursor.is_empty());
    let is_first = request.get(param).is_empty();
    html! {
        @if !is_first || next_cursor.is_some() {
            div.pager {
                @if !is_first { (button("First page", &request.url_with(param, ""))) }
                @if let Some(cursor) = next_cursor {
                    a.button rel="next" href=(request.url_with(param, cursor)) { "Next page" (icon(Icon::ARROW)) }
                }
            }
        }
    }
}
