//! Decodes small text files as editors and shells save them.

use std::borrow::Cow;
use std::io::{self, Read};

use crate::text::strip_bom;

fn invalid(problem: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem)
}

/// Converts UTF-16 with a byte order mark to UTF-8 without one. Any other input is returned as it is.
pub fn convert_utf16(bytes: &[u8]) -> io::Result<Cow<'_, [u8]>> {
    let unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return Ok(Cow::Borrowed(bytes)),
    };
    let (pairs, rest) = bytes[2..].as_chunks::<2>();
    match char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>() {
        Ok(text) if rest.is_empty() => Ok(Cow::Owned(text.into_bytes())),
        _ => Err(invalid("the file is not valid UTF-16".to_owned())),
    }
}

/// Like [`read_text`], but keeps NUL bytes and the byte order mark of UTF-8, which may be part of an existing key.
pub fn read_verbatim(source: impl Read, kib_max: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    if source.take(kib_max * 1024 + 1).read_to_end(&mut bytes)? as u64 > kib_max * 1024 {
        return Err(invalid(format!("the file is larger than the limit of {kib_max} KiB")));
    }
    let utf8 = convert_utf16(&bytes)?;
    str::from_utf8(&utf8).map(str::to_owned).map_err(|error| {
        let line = utf8[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        invalid(format!("line {line} is not valid UTF-8"))
    })
}

/// Reads at most `kib_max` KiB of UTF-8, or of UTF-16 with a byte order mark. The mark is removed.
pub fn read_text(source: impl Read, kib_max: u64) -> io::Result<String> {
    let text = read_verbatim(source, kib_max)?;
    if text.contains('\0') {
        return Err(invalid("the file contains NUL bytes, so it is not UTF-8 text".to_owned()));
    }
    Ok(strip_bom(&text).to_owned())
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
    fn unreadable_text_is_refused_with_the_cause() {
        assert!(read(&[b'a'; 1024]).is_ok());
        for (bytes, cause) in
            [(&[b'a'; 1025][..], "1 KiB"), (b"a\n\xe9", "line 2"), (b"\xff\xfea", "UTF-16"), (b"a\0b\0", "NUL")]
        {
            assert!(read(bytes).is_err_and(|error| error.contains(cause)), "{cause}");
        }
    }
}
