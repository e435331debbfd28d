//! Reports of deployed images.

use serde_json::Value;

pub fn check(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    let images = match workloads::parse(text) {
        Ok(images) => images,
        Err(message) => return assert!(message.len() < 2_000, "{message}"),
    };
    assert!(!images.is_empty() && !images.contains(""));
    // The same object gives the same images in a list, and none if its end is missing.
    if let Ok(object @ Value::Object(_)) = serde_json::from_str(text)
        && object.get("items").is_none()
        && text.matches(['[', '{']).count() < 100
    {
        let list = format!(r#"{{"kind": "List", "items": [{object}]}}"#);
        assert_eq!(workloads::parse(&list), Ok(images));
        assert!(workloads::parse(&list[..list.len() - 1]).is_err());
    }
}
