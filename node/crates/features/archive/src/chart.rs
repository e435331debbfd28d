//! Reads the README and the default values from an untrusted Helm chart archive.

use std::io::{self, Read};

use flate2::bufread::MultiGzDecoder;
use tar::Archive;

/// Of each file.
const FILE_BYTES_MAX: usize = 512 << 10;
const DECOMPRESSED_BYTES_MAX: u64 = 64 << 20;
const ENTRIES_MAX: usize = 20_000;
/// The names that `helm show readme` accepts, in any letter case.
const README_NAMES: [&str; 3] = ["readme.md", "readme.txt", "readme"];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChartFiles {
    pub readme: Option<String>,
    pub values: Option<String>,
    /// A file was shortened, or the search ended at a limit or at damage.
    pub is_truncated: bool,
}

/// Returns `None` unless `compressed` starts like a tar file with gzip compression.
pub fn read(compressed: &[u8]) -> Option<ChartFiles> {
    read_within(compressed, DECOMPRESSED_BYTES_MAX, ENTRIES_MAX)
}

fn read_within(compressed: &[u8], bytes_max: u64, entries_max: usize) -> Option<ChartFiles> {
    let mut archive = Archive::new(MultiGzDecoder::new(compressed).take(bytes_max));
    let mut files = ChartFiles::default();
    // Raw entries, because the library would read a long name of any size into memory.
    for (count, entry) in archive.entries().ok()?.raw(true).enumerate() {
        if count == 0 && entry.is_err() {
            return None;
        }
        if count == entries_max || entry.and_then(|mut entry| files.add(&mut entry)).is_err() {
            files.is_truncated = true;
            break;
        }
        if files.readme.is_some() && files.values.is_some() {
            break;
        }
    }
    files.is_truncated |= archive.into_inner().limit() == 0;
    Some(files)
}

impl ChartFiles {
    fn add(&mut self, entry: &mut tar::Entry<'_, impl Read>) -> io::Result<()> {
        let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        // The first component is the chart's name. The files of subcharts have more components.
        let name = path.trim_start_matches("./").split_once('/').map_or("", |(_, name)| name);
        let file = match name {
            "values.yaml" => &mut self.values,
            _ if README_NAMES.iter().any(|readme| name.eq_ignore_ascii_case(readme)) => &mut self.readme,
            _ => return Ok(()),
        };
        if file.is_some() || !entry.header().entry_type().is_file() {
            return Ok(());
        }
        let mut bytes = Vec::new();
        entry.by_ref().take(FILE_BYTES_MAX as u64).read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        // A replacement character is longer than the byte that it replaces.
        let kept = &text[..text.floor_char_boundary(FILE_BYTES_MAX)];
        self.is_truncated |= entry.size() > bytes.len() as u64 || kept.len() < text.len();
        *file = Some(domain::text::strip_bom(kept).to_owned());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;
    use crate::tarball::{TRAILER, member};

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(bytes).expect("memory is writable");
        encoder.finish().expect("memory is writable")
    }

    fn chart(files: &[(&str, &str)]) -> Vec<u8> {
        let members = files.iter().flat_map(|(path, text)| member(path, text.as_bytes()).expect("a valid path"));
        gzip(&[Vec::from_iter(members), TRAILER.to_vec()].concat())
    }

    #[test]
    fn only_files_of_the_top_level_chart_are_read() {
        let long_path = format!("app/{}/README.md", "d".repeat(200));
        let archive = chart(&[
            ("app/charts/db/README.md", "subchart"),
            ("app/charts/db/values.yaml", "subchart"),
            (&long_path, "nested"),
            ("app/Readme.md", "\u{feff}# App"),
            ("app/values.yaml", "replicas: 1"),
        ]);
        let files = read(&archive).unwrap();
        assert_eq!([files.readme.unwrap(), files.values.unwrap()], ["# App", "replicas: 1"]);
        assert!(!files.is_truncated);
    }

    #[test]
    fn chart_may_lack_both_files() {
        assert_eq!(read(&chart(&[("app/Chart.yaml", "name: app")])), Some(ChartFiles::default()));
    }

    #[test]
    fn large_file_is_shortened() {
        let large = "x".repeat(FILE_BYTES_MAX + 1);
        let files = read(&chart(&[("app/values.yaml", &large), ("app/README.md", "text")])).unwrap();
        assert_eq!([files.values.unwrap().len(), files.readme.unwrap().len()], [FILE_BYTES_MAX, 4]);
        assert!(files.is_truncated);
    }

    #[test]
    fn search_ends_at_the_limits_and_keeps_what_it_found() {
        let filler = "0".repeat(100_000);
        let archive = chart(&[("app/values.yaml", "a: 1"), ("app/filler", &filler), ("app/README.md", "text")]);
        let expected = ChartFiles { readme: None, values: Some("a: 1".to_owned()), is_truncated: true };
        // The second limit falls between two entries.
        for (bytes_max, entries_max) in [(50_000, 100), (1024, 100), (1_000_000, 2)] {
            assert_eq!(read_within(&archive, bytes_max, entries_max).as_ref(), Some(&expected));
        }
    }

    #[test]
    fn entry_that_claims_a_huge_size_allocates_nothing() {
        let header = crate::tarball::header("app/README.md", 1 << 40).unwrap();
        let files = read(&gzip(&[header, b"short".to_vec()].concat())).unwrap();
        assert_eq!(files, ChartFiles { readme: Some("short".to_owned()), values: None, is_truncated: true });
    }

    #[test]
    fn other_formats_are_refused() {
        assert_eq!(read(b"this is not compressed"), None);
        assert_eq!(read(&gzip(&[b'x'; 2000])), None);
    }
}
