//! Text that users supply: how it is read from their files, and how it is printed.

use std::borrow::Cow;

/// Removes the byte order mark that some editors write at the start of a file.
pub fn strip_bom(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text)
}

/// The secret in a file or on standard input: the first line, without a byte order mark or line ending.
pub fn first_line(text: &str) -> &str {
    strip_bom(text).split(['\r', '\n']).next().unwrap_or_default()
}

/// True for a character that can control a terminal, break a line, reorder text or hide in it.
pub fn is_unprintable(char: char) -> bool {
    char.is_control()
        || matches!(char, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

/// Makes a value safe to print on one line. Unprintable characters become `\n`, `\u{1b}` and so on. Idempotent.
pub fn escape(text: &str) -> Cow<'_, str> {
    replace(text, is_unprintable, |char| char.escape_default().to_string())
}

/// Like [`escape`], but keeps the line feeds of a message that has several lines.
pub fn escape_lines(text: &str) -> Cow<'_, str> {
    replace(text, |char| char != '\n' && is_unprintable(char), |char| char.escape_default().to_string())
}

/// Escapes the unprintable characters that JSON allows inside strings. The document's value stays the same.
pub fn escape_json(json: &str) -> Cow<'_, str> {
    replace(json, |char| char > ' ' && is_unprintable(char), |char| format!("\\u{:04x}", u32::from(char)))
}

/// Cuts the middle out of a long message, which may quote a client's input. Its end often says what to do.
pub fn shorten(message: &str) -> String {
    const HEAD_BYTES: usize = 600;
    const TAIL_BYTES: usize = 400;
    if message.len() <= HEAD_BYTES + TAIL_BYTES {
        return message.to_owned();
    }
    let head = &message[..message.floor_char_boundary(HEAD_BYTES)];
    let tail = &message[message.ceil_char_boundary(message.len() - TAIL_BYTES)..];
    format!("{head}…{tail}")
}

/// Quotes an argument of a suggested command, if a shell would otherwise interpret it.
pub fn shell_word(word: &str) -> String {
    let is_plain = word.chars().all(|char| char.is_ascii_alphanumeric() || "-_.,:/".contains(char));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

fn replace(text: &str, should_escape: fn(char) -> bool, escaped: fn(char) -> String) -> Cow<'_, str> {
    if !text.contains(should_escape) {
        return Cow::Borrowed(text);
    }
    let mut safe = String::with_capacity(text.len());
    for char in text.chars() {
        if should_escape(char) { safe.push_str(&escaped(char)) } else { safe.push(char) }
    }
    Cow::Owned(safe)
}

/// Describes an I/O error in lower case, for use inside a message.
pub fn describe_io_error(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        std::io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        std::io::ErrorKind::StorageFull => "the disk is full".to_owned(),
        std::io::ErrorKind::ReadOnlyFilesystem => "the file system is read-only".to_owned(),
        std::io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        std::io::ErrorKind::AlreadyExists => "file already exists".to_owned(),
        std::io::ErrorKind::NotADirectory => "a path component is not a directory".to_owned(),
        std::io::ErrorKind::AddrInUse => "address already in use".to_owned(),
        std::io::ErrorKind::InvalidData => error.to_string(),
        // Use the operating system's message without the error number.
        _ => {
            let text = error.to_string();
            text.split(" (os error").next().unwrap_or(&text).to_lowercase()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "é\u{1b}[2J\n\u{9b}\u{202e}\u{2028}東";

    #[test]
    fn secret_is_the_first_line_without_a_byte_order_mark() {
        for file in [" a b ", " a b \n", "\u{feff} a b \r\n", " a b \nsecond line\n"] {
            assert_eq!(first_line(file), " a b ");
        }
    }

    #[test]
    fn long_message_keeps_its_start_and_its_end() {
        let short = shorten(&format!("unknown field `{}`; remove it", "é".repeat(30_000)));
        assert!(short.len() < 1010 && short.starts_with("unknown field") && short.ends_with("; remove it"));
        assert_eq!(shorten("unknown field"), "unknown field");
    }

    #[test]
    fn escaping_leaves_only_printable_text() {
        assert_eq!(escape(HOSTILE), r"é\u{1b}[2J\n\u{9b}\u{202e}\u{2028}東");
        assert_eq!(escape(&escape(HOSTILE)), escape(HOSTILE));
        assert_eq!(escape_lines("a\r\nb"), "a\\r\nb");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let json = serde_json::to_string(HOSTILE).expect("a string is JSON");
        let safe = escape_json(&json);
        assert!(!safe.contains(is_unprintable));
        assert_eq!(serde_json::from_str::<String>(&safe).expect("valid JSON"), HOSTILE);
    }
}
