//! Searches repository names, tags and digests.

use domain::Algorithm;
use proto::admin::{SearchRequest, SearchResponse, SearchResult};
use state::View;

use super::page::{PageRequest, SortKey, check_choice, is_match, parse_prefix, parse_query};
use super::query;
use crate::error::Error;
use crate::inventory_index::index::{Index, ManifestEntry, Repository, ShortDigest, TagEntry};
use crate::parse::parse_repository;
use crate::phase::Services;
use crate::visibility::Visibility;

pub const SEARCH_KINDS: [&str; 4] = ["repository", "tag", "manifest", "blob"];
/// Without an algorithm, shorter hex text is more likely a word or a number than a digest.
const BARE_DIGEST_DIGITS_MIN: usize = 7;

#[derive(Clone, Copy, Debug, PartialEq)]
struct DigestPrefix<'a> {
    algorithm: Option<Algorithm>,
    hex: &'a str,
    /// The digits that the index has, and the bits of a short digest that follow them.
    value: u128,
    ignored_bits: usize,
}

impl<'a> DigestPrefix<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let (algorithm, hex) = match text.split_once(':') {
            Some((name, hex)) => (Some(Algorithm::parse(name).ok()?), hex),
            None => (None, text),
        };
        let is_long_enough = algorithm.is_some() || hex.len() >= BARE_DIGEST_DIGITS_MIN;
        if !is_long_enough || !hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }
        let digits = &hex[..hex.len().min(32)];
        let value = u128::from_str_radix(digits, 16).ok()?;
        Some(DigestPrefix { algorithm, hex, value, ignored_bits: 128 - 4 * digits.len() })
    }

    fn is_start_of(&self, digest: &ShortDigest) -> bool {
        u128::from_be_bytes(*digest) >> self.ignored_bits == self.value
    }
}

/// What to look for. `None` excludes that kind of result.
#[derive(Debug, Default, PartialEq)]
struct Terms<'a> {
    /// Only repositories whose name contains this are searched.
    within: &'a str,
    repository: Option<&'a str>,
    tag: Option<&'a str>,
    manifest: Option<DigestPrefix<'a>>,
    blob: Option<DigestPrefix<'a>>,
}

impl<'a> Terms<'a> {
    fn parse(text: &'a str, kind: &str) -> Self {
        let digest = DigestPrefix::parse(text);
        let (within, repository, tag, digest) = match (text.split_once('@'), text.split_once(':')) {
            // As in a pull, a digest overrides a tag.
            (Some((name, digest)), _) => {
                (name.split(':').next().unwrap_or(name), None, None, DigestPrefix::parse(digest))
            }
            (None, Some(_)) if digest.is_some() => ("", None, None, digest),
            (None, Some((name, tag))) => (name, None, Some(tag), None),
            (None, None) => ("", Some(text), Some(text).filter(|text| !text.is_empty() || kind == "tag"), digest),
        };
        let is_wanted = |wanted| kind.is_empty() || kind == wanted;
        Terms {
            within,
            repository: repository.filter(|_| is_wanted("repository")),
            tag: tag.filter(|_| is_wanted("tag")),
            manifest: digest.filter(|_| is_wanted("manifest")),
            blob: digest.filter(|_| is_wanted("blob")),
        }
    }
}

/// The order of the results.
enum Rank {
    Name,
    LastComponent,
    PartOfName,
    Tag,
    PartOfTag,
    Manifest,
    Blob,
}

enum Hit<'a> {
    Repository,
    Tag(&'a TagEntry),
    Manifest(&'a ManifestEntry),
    Blob,
}

pub async fn search(
    services: &Services,
    visibility: &Visibility,
    request: SearchRequest,
) -> Result<SearchResponse, Error> {
    check_choice("kind", &request.kind, &SEARCH_KINDS)?;
    let (prefix, text) = (parse_prefix(&request.prefix)?, parse_query(&request.q)?);
    let page = PageRequest::parse(&request.after, request.limit)?;
    query::run(services, visibility, move |view, index, visibility| {
        let terms = Terms::parse(&text, &request.kind);
        let repositories = index.repositories(visibility, &prefix).filter(|(name, _)| is_match(name, terms.within));
        let page = page.select(repositories.flat_map(|(name, entry)| find(&index, &terms, name, entry)));
        let mut items = Vec::new();
        for (key, (entry, hit)) in page.items {
            items.extend(describe(view, &terms, key, entry, &hit)?);
        }
        Ok(SearchResponse { revision: view.revision().0, items, next: page.next })
    })
    .await
}

/// The matches in one repository.
fn find<'a>(
    index: &'a Index,
    terms: &'a Terms<'a>,
    name: &'a str,
    entry: &'a Repository,
) -> impl Iterator<Item = (SortKey<'a>, (&'a Repository, Hit<'a>))> {
    let repository = terms.repository.filter(|text| is_match(name, text)).map(|text| match name.strip_suffix(text) {
        Some("") => Rank::Name,
        Some(parent) if parent.ends_with('/') => Rank::LastComponent,
        _ => Rank::PartOfName,
    });
    let tags = terms.tag.map_or(&[][..], |_| &entry.tags).iter().filter_map(|tag| {
        let name = tag.name.as_str();
        let text = terms.tag.filter(|text| is_match(name, text))?;
        Some((if name.len() == text.len() { Rank::Tag } else { Rank::PartOfTag }, name.as_bytes(), Hit::Tag(tag)))
    });
    let manifests = terms.manifest.map_or(&[][..], |_| &entry.manifests).iter().filter_map(|manifest| {
        let is_found = terms.manifest?.is_start_of(&manifest.digest);
        is_found.then_some((Rank::Manifest, &manifest.digest[..], Hit::Manifest(manifest)))
    });
    let blobs = terms.blob.map_or(&[][..], |_| &entry.links).iter().filter_map(|link| {
        let digest = &index.blobs.get(link.slot).digest;
        terms.blob?.is_start_of(digest).then_some((Rank::Blob, &digest[..], Hit::Blob))
    });
    let repository = repository.into_iter().map(|rank| (rank, &[][..], Hit::Repository));
    let hits = repository.chain(tags).chain(manifests).chain(blobs);
    hits.map(move |(rank, item, hit)| (SortKey(rank as u64, name, item), (entry, hit)))
}

/// Returns `None` if only the indexed part of a digest matches.
fn describe(
    view: &View,
    terms: &Terms<'_>,
    SortKey(_, name, item): SortKey<'_>,
    entry: &Repository,
    hit: &Hit<'_>,
) -> Result<Option<SearchResult>, Error> {
    let name = parse_repository(name)?;
    let (kind, pushed_at_ms, digest, wanted) = match hit {
        Hit::Repository => ("repository", entry.pushed_at_ms(), None, None),
        Hit::Tag(tag) => ("tag", tag.at_ms, view.tag(&name, &tag.name)?.map(|row| row.digest), None),
        Hit::Manifest(row) => ("manifest", row.at_ms, view.manifest_with_digest_prefix(&name, item)?, terms.manifest),
        Hit::Blob => ("blob", 0, view.blobs_with_digest_prefix(item)?.pop(), terms.blob),
    };
    let is_found = wanted.zip(digest).is_none_or(|(DigestPrefix { algorithm, hex, .. }, digest)| {
        digest.hex().starts_with(hex) && algorithm.is_none_or(|algorithm| algorithm == digest.algorithm())
    });
    Ok(is_found.then(|| SearchResult {
        kind: kind.to_owned(),
        repository: name.to_string(),
        tag: if let Hit::Tag(tag) = hit { Some(tag.name.to_string()) } else { None },
        digest: digest.map(|digest| digest.to_string()),
        pushed_at_ms,
        repository_tags: entry.tags.len() as u64,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hex_text_is_a_digest() {
        for text in ["", "sha256:", "sha256:+1", "md5:ab", "decade", "éééééééééééééééééé"] {
            assert_eq!(DigestPrefix::parse(text), None, "{text}");
        }
        for text in ["sha256:a", "abababa", &"ab".repeat(32)] {
            let prefix = DigestPrefix::parse(text).unwrap();
            assert!(prefix.is_start_of(&[0xab; 16]) && !prefix.is_start_of(&[0xba; 16]), "{text}");
        }
    }

    #[test]
    fn digest_overrides_tag_in_a_pasted_reference() {
        let expected = Terms { within: "api", manifest: DigestPrefix::parse("sha256:ab"), ..Terms::default() };
        assert_eq!(Terms::parse("api:v1@sha256:ab", "manifest"), expected);
    }
}
