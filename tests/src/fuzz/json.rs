//! A JSON parser for oracles. It preserves what other parsers normalize or reject: duplicate keys, number literals and
//! invalid Unicode.
//!
//! It follows the grammar of RFC 8259 exactly. The caller decides whether a string must be valid Unicode, because
//! ignored values are never validated.

/// Maximum nesting. The oracle gives no verdict on deeper input.
pub const DEPTH_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq)]
pub enum Json {
    /// `null`.
    Null,
    /// `true` and `false`.
    Bool,
    /// The number's literal.
    Number(String),
    /// A string, or `None` if it is not valid Unicode.
    Text(Option<String>),
    Array(Vec<Json>),
    /// Members in order, including duplicates. A key is `None` if it is not valid Unicode.
    Object(Vec<(Option<String>, Json)>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonError {
    /// The bytes are not JSON.
    Grammar,
    /// The nesting exceeds [`DEPTH_MAX`].
    Depth,
}

/// Parses a single value and rejects trailing input.
pub fn read(bytes: &[u8]) -> Result<Json, JsonError> {
    let mut reader = Reader { rest: bytes };
    let value = reader.value(0)?;
    reader.skip_whitespace();
    if reader.rest.is_empty() { Ok(value) } else { Err(JsonError::Grammar) }
}

struct Reader<'b> {
    rest: &'b [u8],
}

impl Reader<'_> {
    fn skip_whitespace(&mut self) {
        let end = self.rest.iter().position(|byte| !b" \t\r\n".contains(byte)).unwrap_or(self.rest.len());
        self.rest = &self.rest[end..];
    }

    fn consume(&mut self, token: &[u8]) -> bool {
        let found = self.rest.strip_prefix(token);
        self.rest = found.unwrap_or(self.rest);
        found.is_some()
    }

    fn expect(&mut self, token: &[u8]) -> Result<(), JsonError> {
        if self.consume(token) { Ok(()) } else { Err(JsonError::Grammar) }
    }

    fn next(&mut self) -> Result<u8, JsonError> {
        let (&first, rest) = self.rest.split_first().ok_or(JsonError::Grammar)?;
        self.rest = rest;
        Ok(first)
    }

    fn value(&mut self, depth: usize) -> Result<Json, JsonError> {
        if depth > DEPTH_MAX {
            return Err(JsonError::Depth);
        }
        self.skip_whitespace();
        match self.rest.first().ok_or(JsonError::Grammar)? {
            b'n' => self.expect(b"null").map(|()| Json::Null),
            b't' => self.expect(b"true").map(|()| Json::Bool),
            b'f' => self.expect(b"false").map(|()| Json::Bool),
            b'"' => self.string().map(Json::Text),
            b'[' => self.array(depth).map(Json::Array),
            b'{' => self.object(depth).map(Json::Object),
            _ => self.number().map(Json::Number),
        }
    }

    fn array(&mut self, depth: usize) -> Result<Vec<Json>, JsonError> {
        self.expect(b"[")?;
        let mut elements = Vec::new();
        self.skip_whitespace();
        if self.consume(b"]") {
            return Ok(elements);
        }
        loop {
            elements.push(self.value(depth + 1)?);
            self.skip_whitespace();
            if self.consume(b"]") {
                return Ok(elements);
            }
            self.expect(b",")?;
        }
    }

    fn object(&mut self, depth: usize) -> Result<Vec<(Option<String>, Json)>, JsonError> {
        self.expect(b"{")?;
        let mut members = Vec::new();
        self.skip_whitespace();
        if self.consume(b"}") {
            return Ok(members);
        }
        loop {
            self.skip_whitespace();
            let key = self.string()?;
            self.skip_whitespace();
            self.expect(b":")?;
            members.push((key, self.value(depth + 1)?));
            self.skip_whitespace();
            if self.consume(b"}") {
                return Ok(members);
            }
            self.expect(b",")?;
        }
    }

    fn digits(&mut self) -> Result<String, JsonError> {
        let end = self.rest.iter().position(|byte| !byte.is_ascii_digit()).unwrap_or(self.rest.len());
        let (digits, rest) = self.rest.split_at(end);
        self.rest = rest;
        if digits.is_empty() { Err(JsonError::Grammar) } else { Ok(digits.iter().copied().map(char::from).collect()) }
    }

    fn number(&mut self) -> Result<String, JsonError> {
        let mut literal = String::new();
        if self.consume(b"-") {
            literal.push('-');
        }
        let integer = self.digits()?;
        if integer.len() > 1 && integer.starts_with('0') {
            return Err(JsonError::Grammar);
        }
        literal.push_str(&integer);
        if self.consume(b".") {
            literal.push('.');
            literal.push_str(&self.digits()?);
        }
        if self.consume(b"e") || self.consume(b"E") {
            literal.push('e');
            if self.consume(b"-") {
                literal.push('-');
            } else {
                self.consume(b"+");
            }
            literal.push_str(&self.digits()?);
        }
        Ok(literal)
    }

    fn string(&mut self) -> Result<Option<String>, JsonError> {
        self.expect(b"\"")?;
        // Collect UTF-16 code units, because `\u` escapes use them. Any invalid UTF-8 invalidates the entire string.
        let mut units = Vec::new();
        let mut is_unicode = true;
        loop {
            let end =
                self.rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0..=0x1f)).ok_or(JsonError::Grammar)?;
            let (plain, rest) = self.rest.split_at(end);
            self.rest = rest;
            match std::str::from_utf8(plain) {
                Ok(plain) => units.extend(plain.encode_utf16()),
                Err(_) => is_unicode = false,
            }
            match self.next()? {
                b'"' => return Ok(String::from_utf16(&units).ok().filter(|_| is_unicode)),
                b'\\' => units.push(self.escaped()?),
                _ => return Err(JsonError::Grammar),
            }
        }
    }

    fn escaped(&mut self) -> Result<u16, JsonError> {
        Ok(match self.next()? {
            byte @ (b'"' | b'\\' | b'/') => u16::from(byte),
            b'b' => 8,
            b't' => 9,
            b'n' => 10,
            b'f' => 12,
            b'r' => 13,
            b'u' => {
                let (digits, rest) = self.rest.split_at_checked(4).ok_or(JsonError::Grammar)?;
                self.rest = rest;
                let mut digits = digits.iter().map(|byte| char::from(*byte).to_digit(16));
                let value = digits.try_fold(0, |sum, digit| digit.map(|digit| sum * 16 + digit));
                value.and_then(|value| u16::try_from(value).ok()).ok_or(JsonError::Grammar)?
            }
            _ => return Err(JsonError::Grammar),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preserves_duplicate_keys_literals_and_invalid_unicode() {
        let text = |text: &str| Json::Text(Some(text.to_owned()));
        assert_eq!(
            read(br#" {"a":[1.50E+2,"\u00e4\ud83d\ude00"],"a":null} "#),
            Ok(Json::Object(vec![
                (Some("a".to_owned()), Json::Array(vec![Json::Number("1.50e2".to_owned()), text("ä😀")])),
                (Some("a".to_owned()), Json::Null),
            ]))
        );
        assert_eq!(read(br#""\ud83d""#), Ok(Json::Text(None)));
        assert_eq!(read(b"\"\xff\""), Ok(Json::Text(None)));
        for bad in ["", "01", "-", "1.", "1e", "[1,]", "{\"a\"}", "\"\n\"", "\"\\x\"", "nul", "1 2", "\u{feff}1", "+1"]
        {
            assert_eq!(read(bad.as_bytes()), Err(JsonError::Grammar), "{bad}");
        }
        let deep = "[".repeat(DEPTH_MAX + 2);
        assert_eq!(read(deep.as_bytes()), Err(JsonError::Depth));
    }
}
