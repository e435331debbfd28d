//! Settings and secrets in the encodings that editors save. The input serves as a file, and as the text of one.

use domain::encoding::{read_text, read_verbatim};

use super::assert_short_message;

pub fn check(bytes: &[u8]) {
    match read_text(bytes, 1) {
        Ok(text) => assert!(bytes.len() <= 1024 && !text.contains('\0')),
        Err(error) => assert_short_message(&error),
    }
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    assert_eq!(read_verbatim(bytes, 1).ok().as_deref(), (bytes.len() <= 1024).then_some(text));
    let marked = format!("\u{feff}{text}");
    let little_endian: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big_endian: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
    for file in [little_endian, big_endian] {
        assert_eq!(read_verbatim(file.as_slice(), 1).ok().as_deref(), (file.len() <= 1024).then_some(text));
    }
}
