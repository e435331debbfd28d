//! Decodes small text files as editors and shells save them.

use std::borrow::Cow;
use std::io::{self, Read};

use encoding_rs::UTF_8;

use crate::text::strip_bom;

fn invalid(problem: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. The mark is removed, and invalid bytes become U+FFFD.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// Like [`read_text`], but keeps NUL bytes and the byte order mark of UTF-8, which may be part of an existing key.
pub fn read_verbatim(source: impl Read, kib_max: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    if source.take(kib_max * 1024 + 1).read_to_end(&mut bytes)? as u64 > kib_max * 1024 {
        return Err(invalid(format!("the file is larger than the limit of {kib_max} KiB")));
    }
    // A file can have gigabytes, so valid UTF-8 is not copied. No byte order mark of UTF-16 is valid UTF-8.
    let bytes = match String::from_utf8(bytes) {
        Ok(text) => return Ok(text),
        Err(error) => error.into_bytes(),
    };
    let (text, encoding, is_malformed) = UTF_8.decode(&bytes);
    if is_malformed {
        let line = 1 + text.split('\u{fffd}').next().unwrap_or_default().matches('\n').count();
        return Err(invalid(format!("line {line} is not valid {}", encoding.name())));
    }
    Ok(text.into_owned())
}

/// Reads at most `kib_max` KiB of UTF-8, or of UTF-16 with a byte order mark. The mark is removed.
pub fn read_text(source: impl Read, kib_max: u64) -> io::Result<String> {
    let mut text = read_verbatim(source, kib_max)?;
    if text.contains('\0') {
        return Err(invalid("the file contains NUL bytes, so it is not UTF-8 text".to_owned()));
    }
    let mark_bytes = text.len() - strip_bom(&text).len();
    text.replace_range(..mark_bytes, "");
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<String, String> {
        read_text(bytes, 1).map_err(|error| error.to_string())
    }

    #[test]
    fn byte_order_mark_selects_the_encoding() {
        for bytes in ["é".as_bytes(), "\u{feff}é".as_bytes(), b"\xff\xfe\xe9\0", b"\xfe\xff\0\xe9"] {
            assert_eq!(read(bytes).as_deref(), Ok("é"));
        }
    }

    #[test]
    fn utf8_stays_in_the_buffer_that_it_was_read_into() {
        let file = "\u{feff}".to_owned() + &"a".repeat(100_000);
        let text = read_text(file.as_bytes(), 1024).unwrap();
        assert_eq!(text.len(), 100_000);
        assert!(text.capacity() >= file.len(), "a copy has no space for the mark");
    }

    #[test]
    fn key_file_keeps_only_the_mark_of_utf8() {
        assert_eq!(read_verbatim("\u{feff}a".as_bytes(), 1).unwrap(), "\u{feff}a");
        assert_eq!(read_verbatim(&b"\xff\xfea\0"[..], 1).unwrap(), "a");
    }

    #[test]
    fn unreadable_text_is_refused_with_the_cause() {
        assert!(read(&[b'a'; 1024]).is_ok());
        for (bytes, cause) in
            [(&[b'a'; 1025][..], "1 KiB"), (b"a\n\xe9", "line 2"), (b"\xff\xfea", "UTF-16"), (b"a\0b\0", "NUL")]
        {
            assert!(read(bytes).is_err_and(|error| error.contains(cause)), "{cause}");
        }
    }
}
