//! Empties the nested objects of a JSON document while it arrives. Google's tag list is a single page that also
//! describes every manifest, which can be a hundred times the size of the tags.

/// Turns `{"manifest":{"a":{}},"tags":["v1"]}` into `{"manifest":{},"tags":["v1"]}`. It validates nothing.
#[derive(Debug, Default)]
pub struct NestedObjectFilter {
    /// The number of open objects.
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl NestedObjectFilter {
    /// Takes the next byte of the document.
    pub fn should_keep(&mut self, byte: u8) -> bool {
        let depth_before = self.depth;
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'"' => self.is_in_string = !self.is_in_string,
            _ if self.is_in_string => self.is_escaped = byte == b'\\',
            b'{' => self.depth += 1,
            b'}' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
        depth_before <= 1 || self.depth <= 1
    }
}
