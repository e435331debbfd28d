//! Package URLs. The input is a pattern, a line feed, and a package.

use scans::document::TEXT_BYTES_MAX;
use scans::purl::Purl;

use super::{percent_encoded, split_first_line};

pub fn check(bytes: &[u8]) {
    let (first, second) = split_first_line(bytes);
    let texts = [first, second].map(String::from_utf8_lossy);
    texts.iter().for_each(|text| check_escaping(text));
    let [Some(pattern), Some(package)] = texts.map(|text| parse(&text)) else { return };
    assert_eq!(pattern.overlaps(&package), package.overlaps(&pattern));
    assert!(!pattern.matches(&package) || pattern.overlaps(&package));
    assert_eq!(pattern.matches(&package) && package.matches(&pattern), pattern == package);
}

fn parse(text: &str) -> Option<Purl> {
    let purl = Purl::parse(text)?;
    assert!(text.starts_with("pkg:") && text.len() <= TEXT_BYTES_MAX);
    assert!(purl.matches(&purl));
    if text.len() + "#docs".len() <= TEXT_BYTES_MAX {
        assert_eq!(Purl::parse(&format!("{text}#docs")).as_ref(), Some(&purl), "the subpath is ignored");
    }
    Some(purl)
}

/// Escaped text stays in its component, whatever separators it has.
fn check_escaping(text: &str) {
    let escaped = percent_encoded(text, "");
    let url = format!("pkg:generic/a{escaped}@{escaped}?key=b{escaped}");
    let expected = Purl {
        ecosystem: "generic".to_owned(),
        path: format!("a{}", text.replace('/', "%2F")),
        version: text.to_owned(),
        qualifiers: [("key".to_owned(), format!("b{text}"))].into(),
    };
    assert_eq!(Purl::parse(&url), (url.len() <= TEXT_BYTES_MAX).then_some(expected));
}
