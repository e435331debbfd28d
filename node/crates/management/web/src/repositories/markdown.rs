//! Renders Markdown that anyone who may push can write.
//!
//! Every element comes from this file. HTML in the source stays text, an image becomes a link to it, and only `http`,
//! `https` and `mailto` addresses are linked.

use maud::{Html, ToHtml as _, html};
use pulldown_cmark::{Event, HeadingLevel, LinkType, Options, Parser, Tag};

/// What is nested deeper loses its formatting.
const DEPTH_MAX: usize = 16;
/// A short table can stand for many empty cells.
const EVENTS_MAX: usize = 100_000;
const SCHEMES: [&str; 3] = ["http://", "https://", "mailto:"];

/// The markup for the body of a card.
pub(super) fn render(source: &str) -> Html {
    let mut events = Parser::new_ext(source, Options::ENABLE_TABLES | Options::ENABLE_STRIKETHROUGH);
    let mut writer = Writer::default();
    for event in events.by_ref().take(EVENTS_MAX) {
        writer.write(event);
    }
    while !writer.open.is_empty() {
        writer.close();
    }
    html! {
        div.markdown { (Html::from_already_escaped(writer.root.html)) }
        @if events.next().is_some() { p.sub { "The rest is too long to show." } }
    }
}

/// Text for `pre` or `textarea`. A page would spell out tabs and carriage returns.
pub(super) fn plain_lines(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\t', "    ")
}

/// A link to another site. `label` stands alone if `address` is not safe to follow.
pub(super) fn external_link(address: &str, label: Html) -> Html {
    let has_scheme =
        |scheme: &&str| address.get(..scheme.len()).is_some_and(|start| start.eq_ignore_ascii_case(scheme));
    // Security control: link-scheme
    let is_safe = SCHEMES.iter().any(has_scheme) && !address.contains(domain::text::is_unprintable);
    if is_safe {
        html! { a href=(address) rel="nofollow noopener noreferrer" { (label) } }
    } else {
        label
    }
}

#[derive(Default)]
struct Children {
    html: String,
    has_text: bool,
}

#[derive(Default)]
struct Writer<'a> {
    root: Children,
    /// The elements that have started, outermost first.
    open: Vec<(Tag<'a>, Children)>,
    /// How many more have started beyond [`DEPTH_MAX`].
    ignored: usize,
    /// The source levels of the current heading and those above it.
    headings: Vec<HeadingLevel>,
    is_in_comment: bool,
}

impl<'a> Writer<'a> {
    fn write(&mut self, event: Event<'a>) {
        match event {
            Event::Start(tag) => self.start(tag),
            Event::End(_) if self.ignored > 0 => self.ignored -= 1,
            Event::End(_) => self.close(),
            Event::Text(text) => self.text(&text),
            Event::Code(text) => self.append(html! { code { (plain_lines(&text)) } }, !text.trim().is_empty()),
            // A block arrives line by line.
            Event::Html(text) | Event::InlineHtml(text) => {
                self.is_in_comment |= text.trim_start().starts_with("<!--");
                if !self.is_in_comment {
                    self.text(&text);
                }
                self.is_in_comment &= !text.contains("-->");
            }
            Event::SoftBreak => self.text("\n"),
            Event::HardBreak => self.append(html! { br; }, false),
            Event::Rule => self.append(html! { hr; }, false),
            // These belong to extensions that are off.
            _ => {}
        }
    }

    fn start(&mut self, tag: Tag<'a>) {
        // A list or a table is valid only with its parts.
        let is_part = matches!(tag, Tag::Item | Tag::TableHead | Tag::TableRow | Tag::TableCell);
        if self.ignored > 0 || (self.open.len() >= DEPTH_MAX && !is_part) {
            self.ignored += 1;
            self.text(" ");
        } else {
            self.open.push((tag, Children::default()));
        }
    }

    fn text(&mut self, text: &str) {
        self.append(plain_lines(text).to_html(), !text.trim().is_empty());
    }

    fn append(&mut self, markup: Html, has_text: bool) {
        let parent = self.open.last_mut().map_or(&mut self.root, |(_, children)| children);
        parent.html.push_str(&markup.into_string());
        parent.has_text |= has_text;
    }

    fn close(&mut self) {
        let Some((tag, Children { html, has_text })) = self.open.pop() else { return };
        let inner = Html::from_already_escaped(html);
        let is_in_head = matches!(self.open.last(), Some((Tag::TableHead, _)));
        self.is_in_comment = false;
        let element = match &tag {
            Tag::Link { link_type: LinkType::Email, dest_url, .. } => {
                return self.link(&format!("mailto:{dest_url}"), has_text.then_some(inner));
            }
            Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. } => {
                return self.link(dest_url, has_text.then_some(inner));
            }
            Tag::Heading { level, .. } if has_text => self.heading(*level, &inner),
            Tag::Paragraph | Tag::HtmlBlock if has_text => html! { p { (inner) } },
            Tag::BlockQuote(_) => html! { blockquote { (inner) } },
            Tag::CodeBlock(_) => html! { pre { code { (inner) } } },
            Tag::List(Some(first)) => html! { ol start=(first) { (inner) } },
            Tag::List(None) => html! { ul { (inner) } },
            Tag::Item => html! { li { (inner) } },
            // A wide table scrolls, which a keyboard can only do if it takes the focus.
            Tag::Table(_) => html! { div role="group" aria-label="Table" tabindex="0" { table { (inner) } } },
            Tag::TableHead => html! { thead { tr { (inner) } } },
            Tag::TableRow => html! { tr { (inner) } },
            Tag::TableCell if is_in_head && has_text => html! { th scope="col" { (inner) } },
            Tag::TableCell => html! { td { (inner) } },
            Tag::Emphasis => html! { em { (inner) } },
            Tag::Strong => html! { strong { (inner) } },
            Tag::Strikethrough => html! { del { (inner) } },
            _ => inner,
        };
        self.append(element, has_text);
    }

    /// A link without a label shows its address. One within another, such as a badge, is only its label.
    fn link(&mut self, address: &str, label: Option<Html>) {
        let has_text = label.is_some() || !address.trim().is_empty();
        let label = label.unwrap_or_else(|| address.to_html());
        let is_nested = self.open.iter().any(|(tag, _)| matches!(tag, Tag::Link { .. } | Tag::Image { .. }));
        self.append(if is_nested { label } else { external_link(address, label) }, has_text);
    }

    /// Headings start below the card's `h2`, and skip no level.
    fn heading(&mut self, level: HeadingLevel, inner: &Html) -> Html {
        self.headings.retain(|above| *above < level);
        self.headings.push(level);
        match self.headings.len() {
            1 => html! { h3 { (inner) } },
            2 => html! { h4 { (inner) } },
            3 => html! { h5 { (inner) } },
            _ => html! { h6 { (inner) } },
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{ProptestConfig, proptest};

    use super::*;

    fn body(source: &str) -> String {
        let html = render(source).into_string().replace(" rel=\"nofollow noopener noreferrer\"", "");
        html["<div class=\"markdown\">".len()..html.len() - "</div>".len()].to_owned()
    }

    #[test]
    fn renders_common_elements() {
        assert_eq!(body("*a* `b`\n\n2. c"), "<p><em>a</em> <code>b</code></p><ol start=\"2\"><li>c</li></ol>");
        assert_eq!(body("```\r\n\ta\r\n```"), "<pre><code>    a\n</code></pre>");
        let table = body("| | b |\n|-|-|\n| 1 | 2 |");
        assert!(table.contains("<tr><td></td><th scope=\"col\">b</th></tr></thead><tr><td>1</td>"), "{table}");
    }

    #[test]
    fn html_stays_text_and_comments_are_hidden() {
        assert_eq!(body("a <b onclick=x>"), "<p>a &lt;b onclick=x&gt;</p>");
        assert_eq!(body("<!--\nhidden\n-->\n\n<script>x</script>"), "<p>&lt;script&gt;x&lt;/script&gt;</p>");
    }

    #[test]
    fn only_web_and_mail_addresses_are_linked() {
        for address in ["javascript:alert(1)", "JAVASCRIPT&#58;x", "data:text/html,x", "//example.com", "/console"] {
            assert_eq!(body(&format!("[a]({address}) ![b]({address})")), "<p>a b</p>", "{address}");
        }
        assert_eq!(body("[a](HTTPS://example.com)"), "<p><a href=\"HTTPS://example.com\">a</a></p>");
        assert_eq!(body("<ops@example.com>"), "<p><a href=\"mailto:ops@example.com\">ops@example.com</a></p>");
    }

    #[test]
    fn image_becomes_one_link_with_a_name() {
        assert_eq!(body("![logo](http://a/i)"), "<p><a href=\"http://a/i\">logo</a></p>");
        assert_eq!(body("![](http://a/i)"), "<p><a href=\"http://a/i\">http://a/i</a></p>");
        assert_eq!(body("[![build](http://a/i)](http://a/ci)"), "<p><a href=\"http://a/ci\">build</a></p>");
    }

    #[test]
    fn headings_skip_no_level() {
        assert_eq!(body("### a\n#\n# b\n#### c\n## d"), "<h3>a</h3><h3>b</h3><h4>c</h4><h4>d</h4>");
    }

    #[test]
    fn nesting_is_bounded() {
        let html = body(&format!("{}text", "> ".repeat(5000)));
        assert_eq!(["<blockquote>", "</blockquote>"].map(|tag| html.matches(tag).count()), [DEPTH_MAX; 2]);
        assert!(html.contains("text"));
    }

    #[test]
    fn long_document_is_cut_and_closed() {
        let html = render(&"- a\n".repeat(EVENTS_MAX / 2)).into_string();
        assert!(html.ends_with("</li></ul></div><p class=\"sub\">The rest is too long to show.</p>"));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]
        #[test]
        fn source_cannot_add_an_element_or_an_attribute(
            source in r#"(<img src=x>|<script>|<!--|-->|!?\[a\]\(|javascript:|http://a|" on="|[()<>`*|#\n -]){0,16}"#
        ) {
            for tag in body(&source).split('<').skip(1).filter_map(|rest| rest.split('>').next()) {
                let is_link = tag.starts_with("a href=\"http://") && tag.matches('"').count() == 2;
                let is_foreign = ["a ", "img", "script", "!"].iter().any(|start| tag.starts_with(start));
                assert!(is_link || !is_foreign, "{tag}");
            }
        }
    }
}
