//! Splits Rust source into token trees with byte offsets.
//!
//! `proc-macro2` reports offsets only with a feature that cargo would also enable for the product's macros.

/// Operators of several characters that must not be mistaken for their parts.
const OPERATORS: &[&str] = &["..=", "..", "&&", "||", "==", "!=", "<=", ">=", "=>", "::"];

/// A word, a literal, an operator, or a pair of brackets with its contents.
#[derive(Clone, Debug)]
pub(super) struct Token<'a> {
    pub(super) text: &'a str,
    pub(super) start: usize,
    /// The tokens between the brackets, if this is a group.
    pub(super) contents: Option<Vec<Token<'a>>>,
}

/// Scans from `offset` to the end of the enclosing brackets, and advances `offset` past them. Skips comments.
pub(super) fn scan<'a>(source: &'a str, offset: &mut usize) -> Vec<Token<'a>> {
    let mut tokens = Vec::new();
    while let Some(first) = source[*offset..].chars().next() {
        let (start, rest) = (*offset, &source[*offset..]);
        *offset += token_length(rest, first).unwrap_or(rest.len());
        if ")]}".contains(first) {
            break;
        }
        if !(first.is_whitespace() || rest.starts_with("//") || rest.starts_with("/*")) {
            let contents = "([{".contains(first).then(|| scan(source, offset));
            tokens.push(Token { text: &source[start..*offset], start, contents });
        }
    }
    tokens
}

/// The length of the token or comment that begins `text`, or `None` if it extends to the end.
fn token_length(text: &str, first: char) -> Option<usize> {
    let through = |from: usize, end: &str| Some(from + text.get(from..)?.find(end)? + end.len());
    let is_word = |character: char| character.is_alphanumeric() || character == '_';
    if let Some(raw) = text.strip_prefix('r').or(text.strip_prefix("br"))
        && let Some(body) = raw.trim_start_matches('#').strip_prefix('"')
    {
        let hashes = "#".repeat(raw.len() - body.len() - 1);
        return through(text.len() - body.len(), &format!("\"{hashes}"));
    }
    match first {
        '/' if text.starts_with("//") => through(2, "\n"),
        '/' if text.starts_with("/*") => through(2, "*/"),
        '"' => string_length(text),
        '\'' if text.starts_with("'\\") => through(3, "'"),
        // Without a closing quote, it begins a lifetime.
        '\'' if text.chars().nth(2) == Some('\'') => through(1, "'"),
        _ if is_word(first) => text.find(|character| !is_word(character)),
        _ => {
            let operator = OPERATORS.iter().find(|operator| text.starts_with(**operator));
            Some(operator.map_or(first.len_utf8(), |operator| operator.len()))
        }
    }
}

fn string_length(text: &str) -> Option<usize> {
    let mut length = 1;
    loop {
        match text.as_bytes().get(length)? {
            b'"' => return Some(length + 1),
            b'\\' => length += 2,
            _ => length += 1,
        }
    }
}
