//! Lists of digests, one per line: the inventory of a site, and the base of an incremental export.

use std::collections::{BTreeMap, BTreeSet};

use domain::digest::{decode_hex, encode_hex};
use domain::{Blake3Root, Digest};

use crate::layout::ITEMS_MAX;
use crate::provenance::Provenance;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("line {0}: {1}")]
    Digest(usize, domain::digest::Error),
    #[error("line {0}: expected a digest and a BLAKE3 hash")]
    Hash(usize),
    #[error("the file lists more than {ITEMS_MAX} digests")]
    TooLong,
}

pub fn render(provenance: &Provenance, digests: impl Iterator<Item = Digest>) -> String {
    let revision = provenance.revision;
    let mut text = format!("# Longshore inventory at revision {revision}, for `cluster-cli export --since`\n");
    text += &provenance.render();
    text.extend(digests.map(|digest| format!("{digest}\n")));
    text
}

pub fn parse(text: &str) -> Result<BTreeSet<Digest>, Error> {
    lines(text)?.map(|(number, line)| Digest::parse(line).map_err(|error| Error::Digest(number, error))).collect()
}

/// A manifest reveals a blob's digest, but not its BLAKE3 hash. That hash shows the importing cluster that the exporter
/// had the blob, so a crafted layout cannot link a blob of another repository.
pub fn render_base(blobs: impl Iterator<Item = (Digest, Blake3Root)>) -> String {
    blobs.map(|(digest, root)| format!("{digest} {}\n", encode_hex(&root.0))).collect()
}

pub fn parse_base(text: &str) -> Result<BTreeMap<Digest, Blake3Root>, Error> {
    let parse_line = |(number, line): (usize, &str)| {
        let (digest, root) = line.split_once(' ').ok_or(Error::Hash(number))?;
        let digest = Digest::parse(digest).map_err(|error| Error::Digest(number, error))?;
        Ok((digest, Blake3Root(decode_hex(root).ok_or(Error::Hash(number))?)))
    };
    lines(text)?.map(parse_line).collect()
}

/// Numbered lines, without comments and blank lines.
fn lines(text: &str) -> Result<impl Iterator<Item = (usize, &str)>, Error> {
    let lines = text.lines().flat_map(|line| line.split('\r'));
    let lines = lines.map(|line| domain::text::strip_bom(line).split('#').next().unwrap_or_default().trim());
    let lines = (1..).zip(lines).filter(|(_, line)| !line.is_empty());
    if lines.clone().count() > ITEMS_MAX { Err(Error::TooLong) } else { Ok(lines) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;

    proptest! {
        #[test]
        fn inventory_round_trips_with_any_line_ending(raw in any::<Vec<[u8; 32]>>(), ending in " ?(\n|\r\n|\r){1,2}") {
            let digests: BTreeSet<_> = raw.into_iter().map(Digest::Sha256).collect();
            let text = render(&Provenance::default(), digests.iter().copied());
            assert_eq!(parse(&text.replace('\n', &ending)), Ok(digests));
        }

        #[test]
        fn base_round_trips(digest in any::<[u8; 64]>(), root in any::<[u8; 32]>()) {
            let blobs = [(Digest::Sha512(digest), Blake3Root(root))];
            assert_eq!(parse_base(&render_base(blobs.into_iter())), Ok(blobs.into()));
        }
    }

    #[test]
    fn error_names_the_line() {
        assert!(matches!(parse("# comment\r\n\r\nsha256:abc"), Err(Error::Digest(3, _))));
    }
}
