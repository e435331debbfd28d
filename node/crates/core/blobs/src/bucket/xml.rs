//! Reads single elements from XML responses. Servers differ in the surrounding structure, so there is no schema.

use quick_xml::Reader;
use quick_xml::events::Event;

/// The inner XML of each element with this name, at any depth, up to the first syntax error.
pub(super) fn elements<'a>(xml: &'a str, name: &'a str) -> impl Iterator<Item = String> + 'a {
    let mut reader = Reader::from_str(xml);
    // An error response can quote a URL without escaping it.
    reader.config_mut().allow_dangling_amp = true;
    std::iter::from_fn(move || {
        loop {
            match reader.read_event().ok()? {
                Event::Start(tag) if tag.name().as_ref() == name => {
                    return Some(reader.read_text(tag.name()).ok()?.to_string());
                }
                Event::Eof => return None,
                _ => {}
            }
        }
    })
}

/// The unescaped text of the first element with this name.
pub(super) fn text(xml: &str, name: &str) -> Option<String> {
    let raw = elements(xml, name).next()?;
    Some(quick_xml::escape::unescape(&raw).map(String::from).unwrap_or(raw))
}

#[cfg(test)]
mod tests {
    use super::text;

    #[test]
    fn text_is_found_in_imperfect_responses() {
        for (xml, expected) in [
            ("\u{feff}<R><A b='c'>&lt;&#39;&amp;</A></R>", Some("<'&")),
            ("GET /?a&b: 403: <?xml version='1.0'?><R><A>a&b</A>", Some("a&b")),
            ("<R><A>truncated", None),
            ("", None),
        ] {
            assert_eq!(text(xml, "A").as_deref(), expected, "{xml}");
        }
    }
}
