//! An inverted index from advisories and package names to the scan documents that contain them.
//!
//! Documents never change, and most of them share most of their entries. Each distinct entry is therefore stored once,
//! with the numbers of its documents at one or two bytes each.

use std::collections::{HashMap, HashSet};

use domain::{Digest, Severity};
use scans::search::PackageAlias;
use scans::{Finding, Findings, Package, PackageSet};

/// The estimated cost of a slot in a hash table, with its allocations.
const SLOT_BYTES: usize = 200;

/// A finding, or with an empty advisory, a package.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Entry {
    pub(crate) package: String,
    pub(crate) version: String,
    pub(crate) advisory: String,
    pub(crate) severity: Option<Severity>,
    pub(crate) fixed_version: String,
    /// Only for a finding.
    pub(crate) purl: String,
    /// Only for a package.
    pub(crate) alias: PackageAlias,
}

impl Entry {
    fn bytes(&self) -> usize {
        let texts = [&self.package, &self.version, &self.advisory, &self.fixed_version, &self.purl];
        SLOT_BYTES + self.alias.bytes() + texts.into_iter().map(String::len).sum::<usize>()
    }
}

/// What a search looks for, in lower case.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Term {
    Advisory(String),
    Package(String),
}

impl Term {
    fn bytes(&self) -> usize {
        let (Term::Advisory(text) | Term::Package(text)) = self;
        SLOT_BYTES + text.len()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DocumentKind {
    Findings,
    Packages,
}

impl DocumentKind {
    /// Reads a stored document.
    pub(crate) fn entries(self, blob: &[u8]) -> Result<Vec<(Term, Entry)>, scans::Error> {
        Ok(match self {
            DocumentKind::Findings => Findings::decode(blob)?.iter().flat_map(finding_entries).collect(),
            DocumentKind::Packages => PackageSet::decode(blob)?.packages.iter().flat_map(package_entries).collect(),
        })
    }
}

fn finding_entries(finding: &Finding) -> Vec<(Term, Entry)> {
    let entry = Entry {
        package: finding.package.clone(),
        version: finding.version.clone(),
        advisory: finding.advisory.clone(),
        severity: Some(finding.severity),
        fixed_version: finding.fixed_version.clone(),
        purl: finding.purl.clone(),
        alias: PackageAlias::default(),
    };
    let ids = finding.aliases.iter().chain([&finding.advisory]);
    ids.map(|id| (Term::Advisory(id.to_ascii_lowercase()), entry.clone())).collect()
}

fn package_entries(package: &Package) -> Vec<(Term, Entry)> {
    let entry = Entry { package: package.name.clone(), version: package.version.clone(), ..Entry::default() };
    let aliases = PackageAlias::all_of(package).into_iter();
    aliases.map(|alias| (Term::Package(alias.term()), Entry { alias, ..entry.clone() })).collect()
}

/// Ascending document numbers, as differences in LEB128. Numbers start at 1.
#[derive(Default)]
struct Postings {
    last: u64,
    encoded: Vec<u8>,
}

impl Postings {
    /// Ignores a repetition of the last number.
    fn push(&mut self, number: u64) {
        let mut difference = number - std::mem::replace(&mut self.last, number);
        while difference > 0 {
            let continuation = if difference > 0x7f { 0x80 } else { 0 };
            self.encoded.push((difference & 0x7f) as u8 | continuation);
            difference >>= 7;
        }
    }

    fn numbers(&self) -> impl Iterator<Item = u64> {
        self.encoded.split_inclusive(|byte| *byte < 0x80).scan(0_u64, |number, bytes| {
            *number += bytes.iter().rev().fold(0_u64, |value, byte| (value << 7) | u64::from(byte & 0x7f));
            Some(*number)
        })
    }
}

/// The entries that a search found, by document number.
pub(crate) type Matches<'a> = HashMap<u64, Vec<&'a Entry>>;

#[derive(Default)]
pub(crate) struct Terms {
    numbers: HashMap<Digest, u64>,
    last_number: u64,
    entries: HashMap<Term, HashMap<Entry, Postings>>,
    bytes: usize,
}

impl Terms {
    /// An estimate of its memory.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// `None` if the document is not in the index.
    pub(crate) fn number(&self, document: &Digest) -> Option<u64> {
        self.numbers.get(document).copied()
    }

    pub(crate) fn insert(&mut self, document: Digest, entries: Vec<(Term, Entry)>) {
        if self.numbers.contains_key(&document) {
            return;
        }
        self.last_number += 1;
        self.numbers.insert(document, self.last_number);
        self.bytes += SLOT_BYTES;
        for (term, entry) in entries {
            let of_term = self.entries.entry(term).or_insert_with_key(|term| {
                self.bytes += term.bytes();
                HashMap::new()
            });
            let postings = of_term.entry(entry).or_insert_with_key(|entry| {
                self.bytes += entry.bytes();
                Postings::default()
            });
            self.bytes -= postings.encoded.capacity();
            postings.push(self.last_number);
            self.bytes += postings.encoded.capacity();
        }
    }

    pub(crate) fn search(&self, term: &Term, is_wanted: impl Fn(&Entry) -> bool) -> Matches<'_> {
        let mut matches = Matches::new();
        for (entry, postings) in self.entries.get(term).into_iter().flatten().filter(|(entry, _)| is_wanted(entry)) {
            postings.numbers().for_each(|number| matches.entry(number).or_default().push(entry));
        }
        matches
    }

    /// Removes the documents that are not `live`, once they are a quarter of all. That rewrites the whole index.
    pub(crate) fn collect_garbage(&mut self, live: &HashSet<Digest>) {
        let dead = self.numbers.keys().filter(|document| !live.contains(*document)).count();
        if dead <= self.numbers.len() / 4 {
            return;
        }
        self.numbers.retain(|document, _| live.contains(document));
        let kept: HashSet<u64> = self.numbers.values().copied().collect();
        let mut bytes = kept.len() * SLOT_BYTES;
        self.entries.retain(|term, of_term| {
            of_term.retain(|entry, postings| {
                let old = std::mem::take(postings);
                old.numbers().filter(|number| kept.contains(number)).for_each(|number| postings.push(number));
                bytes += if postings.last > 0 { entry.bytes() + postings.encoded.capacity() } else { 0 };
                postings.last > 0
            });
            of_term.shrink_to_fit();
            bytes += if of_term.is_empty() { 0 } else { term.bytes() };
            !of_term.is_empty()
        });
        self.bytes = bytes;
    }
}

#[cfg(test)]
mod tests {
    use itertools::Itertools as _;

    use super::*;

    fn document(number: u8) -> Digest {
        Digest::Sha256([number; 32])
    }

    fn package(name: &str, version: &str) -> (Term, Entry) {
        let entry = Entry { package: name.to_owned(), version: version.to_owned(), ..Entry::default() };
        (Term::Package(name.to_owned()), entry)
    }

    fn versions(terms: &Terms, name: &str, of: u8) -> Option<String> {
        let matches = terms.search(&Term::Package(name.to_owned()), |_| true);
        let entries = matches.get(&terms.number(&document(of))?).into_iter().flatten();
        Some(entries.map(|entry| &entry.version).sorted().join(" "))
    }

    #[test]
    fn postings_keep_numbers_of_any_distance() {
        let numbers = [1, 2, 129, 257, 16_641, 1 << 40, u64::MAX];
        let mut postings = Postings::default();
        numbers.into_iter().flat_map(|number| [number, number]).for_each(|number| postings.push(number));
        assert_eq!(postings.numbers().collect_vec(), numbers);
    }

    #[test]
    fn search_finds_each_document_with_its_own_entries() {
        let mut terms = Terms::default();
        terms.insert(document(1), vec![package("zlib", "1"), package("zlib", "2"), package("zlib", "1")]);
        terms.insert(document(2), vec![package("zlib", "2"), package("musl", "9")]);
        terms.insert(document(3), Vec::new());
        let found = [1, 2, 3, 4].map(|of| versions(&terms, "zlib", of));
        assert_eq!(found.each_ref().map(Option::as_deref), [Some("1 2"), Some("2"), Some(""), None]);
    }

    #[test]
    fn removing_documents_frees_their_memory() {
        let mut terms = Terms::default();
        terms.insert(document(1), vec![package("zlib", "1")]);
        let with_one = terms.bytes();
        terms.insert(document(2), vec![package("zlib", "1"), package("musl", "9")]);
        assert!(terms.bytes() > with_one);
        terms.collect_garbage(&[document(1)].into());
        assert_eq!(terms.bytes(), with_one);
        assert_eq!([1, 2].map(|of| versions(&terms, "zlib", of)), [Some("1".to_owned()), None]);
    }
}
