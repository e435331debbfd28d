//! Builds the archive of a debug bundle: bounded in size, and without the credentials and queries of URLs.

use std::io;

use flate2::Compression;
use flate2::write::GzEncoder;

/// Before compression, and without the manifest.
const BYTES_MAX: usize = 48_000_000;

#[derive(Default)]
pub(super) struct Archive {
    files: Vec<(String, String)>,
    bytes: usize,
}

impl Archive {
    /// Returns false, and adds nothing, if the file does not fit.
    pub(super) fn add(&mut self, path: &str, text: &str) -> bool {
        let text = redact_urls(text);
        let fits = self.bytes + text.len() <= BYTES_MAX;
        if fits {
            self.bytes += text.len();
            self.files.push((path.to_owned(), text));
        }
        fits
    }

    pub(super) fn finish(self, directory: &str, modified_s: u64, manifest: &str) -> io::Result<Vec<u8>> {
        let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (path, text) in [("manifest.json".to_owned(), redact_urls(manifest))].into_iter().chain(self.files) {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(modified_s);
            tar.append_data(&mut header, format!("{directory}/{path}"), text.as_bytes())?;
        }
        tar.into_inner()?.finish()
    }
}

/// Nodes redact their configuration. This covers the URLs that statuses and error messages quote.
fn redact_urls(mut text: &str) -> String {
    let mut redacted = String::new();
    while let Some((before, after)) = text.split_once("://") {
        let end = after.find(|char: char| char.is_whitespace() || matches!(char, '"' | '\\')).unwrap_or(after.len());
        let url = &after[..end];
        let (start, query) = (url.rfind('@').map_or(0, |at| at + 1), url.find(['?', '#']).unwrap_or(end));
        // An `@` after a `?` may be part of a password or of a query, so nothing is kept.
        let kept = url.get(start..query).unwrap_or_default();
        redacted.extend([before, "://", if start > 0 { "REDACTED@" } else { "" }, kept]);
        redacted += if query < end { "?REDACTED" } else { "" };
        text = &after[end..];
    }
    redacted + text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_lose_credentials_and_queries() {
        for (text, expected) in [
            (r#""https://u:p@ss@example.com/a?sig=s" b"#, r#""https://REDACTED@example.com/a?REDACTED" b"#),
            ("http://u:p?w@example.com s3://bucket/a", "http://REDACTED@?REDACTED s3://bucket/a"),
            ("ada@example.com?", "ada@example.com?"),
        ] {
            assert_eq!(redact_urls(text), expected);
        }
    }

    #[test]
    fn file_beyond_the_size_limit_is_left_out() {
        let mut archive = Archive { bytes: BYTES_MAX - 3, ..Archive::default() };
        assert_eq!(["ab", "cd", "e"].map(|text| archive.add("file", text)), [true, false, true]);
        assert_eq!(archive.files.len(), 2);
    }
}
