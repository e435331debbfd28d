//! Text that users supply: how it is read from their files, and how it is printed.

use std::borrow::Cow;

/// These look like a space, and come from text that was copied from a web page or a document.
pub const NO_BREAK_SPACES: [char; 3] = ['\u{a0}', '\u{2007}', '\u{202f}'];

/// Removes the byte order mark that some editors write at the start of a file.
pub fn strip_bom(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text)
}

/// The secret in a file or on standard input, without a byte order mark and the blank lines around it. Spaces on its
/// own lines stay, because a password may begin or end with one.
pub fn secret(text: &str) -> &str {
    let text = strip_bom(text);
    let Some(first) = text.find(|char: char| !char.is_whitespace()) else { return "" };
    let last = text.trim_end().len();
    let start = text[..first].rfind(['\r', '\n']).map_or(0, |at| at + 1);
    let end = text[last..].find(['\r', '\n']).map_or(text.len(), |at| last + at);
    &text[start..end]
}

/// The first line of a [`secret`].
pub fn first_line(text: &str) -> &str {
    secret(text).split(['\r', '\n']).next().unwrap_or_default()
}

/// Why a secret is probably not the intended one. The text follows a subject such as "the password".
pub fn secret_warning(secret: &str) -> Option<&'static str> {
    let trimmed = secret.trim();
    // Google's password is a JSON document.
    if trimmed.starts_with('{') && trimmed.ends_with('}') && trimmed.contains("\":") {
        None
    } else if secret.contains(['\r', '\n']) {
        Some("has several lines, which all count as part of it; remove those that do not belong to it")
    } else if trimmed != secret {
        Some("begins or ends with whitespace, which counts as part of it; remove that unless it is intended")
    } else if secret.contains(NO_BREAK_SPACES) {
        Some("contains a no-break space, which counts as part of it; type it again unless that is intended")
    } else if secret.contains(is_unprintable) {
        Some("contains an invisible character, which counts as part of it; type it again unless that is intended")
    } else {
        None
    }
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

/// Quotes an argument of a suggested command, if a shell would otherwise interpret it. Unprintable characters are
/// spelled out, because a terminal acts on them even inside quotes.
pub fn shell_word(word: &str) -> String {
    // The only error is for a NUL, which is allowed here.
    escape(&shlex::Quoter::new().allow_nul(true).quote(word).unwrap_or_default()).into_owned()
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
    fn shell_word_is_one_printable_word() {
        let words = ["team/app:1", "", "$(id)", "it's", "a\n\0"].map(shell_word);
        assert_eq!(words, ["team/app:1", "''", "'$(id)'", "\"it's\"", r"'a\n\u{0}'"]);
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let json = serde_json::to_string(HOSTILE).expect("a string is JSON");
        let safe = escape_json(&json);
        assert!(!safe.contains(is_unprintable));
        assert_eq!(serde_json::from_str::<String>(&safe).expect("valid JSON"), HOSTILE);
    }

    #[test]
    fn blank_lines_around_a_secret_are_ignored() {
        for file in ["é b", "é b\n\n", "é b\r\n \t\r\n", "\u{feff}\n \né b\r\u{a0}"] {
            assert_eq!([secret(file), first_line(file)], ["é b"; 2], "{file:?}");
        }
        assert_eq!(secret(" \n\t"), "");
    }

    #[test]
    fn doubtful_secret_is_kept_with_a_warning() {
        for text in ["a ", "\ta", "a\u{a0}", "a\u{a0}b", "a\u{202f}b", "a\0b", "a\u{200b}b", "a\nb"] {
            assert!(secret(text) == text && secret_warning(text).is_some(), "{text:?}");
        }
        assert_eq!(["a b", "{\n\"key\": 1\n} "].map(secret_warning), [None; 2]);
    }
}
