//! Searches repository names, tags and digests.

use boxed::boxed;
use domain::Algorithm;
use proto::admin::{SearchRequest, SearchResponse, SearchResult};
use state::View;
use state::view::tag_subject;

use super::page::{PageRequest, SortKey, check_choice, is_match, parse_prefix, parse_query};
use super::query;
use crate::images::marks::BlockMark;
use crate::local::inventory_index::index::{Index, ManifestEntry, Repository, ShortDigest, TagEntry};
use crate::parse::parse_repository;
use crate::{Context, Error};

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
        let text = text.strip_suffix('…').unwrap_or(text);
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
    /// A tag such as `sha256-….sig`, whose name has the digest that is searched for.
    Attachment,
}

enum Hit<'a> {
    Repository,
    Tag(&'a TagEntry),
    Manifest(&'a ManifestEntry),
    Blob,
}

#[boxed]
pub async fn search(context: &Context, request: SearchRequest) -> Result<SearchResponse, Error> {
    check_choice("kind", &request.kind, &SEARCH_KINDS)?;
    let (prefix, text) = (parse_prefix(&request.prefix)?, parse_query(&request.q)?);
    let page = PageRequest::parse(&request.after, request.limit)?;
    query::run(context, move |view, index, visibility| {
        let is_in_a_name = |part: &str| index.repositories(visibility, &prefix).any(|(name, _)| name.contains(part));
        let terms = Terms::parse(strip_host(&text, is_in_a_name), &request.kind);
        let repositories = index.repositories(visibility, &prefix).filter(|(name, _)| is_match(name, terms.within));
        let mut selector = page.selector();
        repositories.for_each(|(name, entry)| {
            find(&index, &terms, name, entry, |rank, item, hit| {
                selector.offer(SortKey(rank as u64, name, item), (entry, hit))
            });
        });
        let page = selector.finish();
        let mut items = Vec::new();
        for (key, (entry, hit)) in page.items {
            items.extend(describe(view, &terms, key, entry, &hit)?);
        }
        Ok(SearchResponse { revision: view.revision().0, items, next: page.next })
    })
    .await
}

/// Removes the registry's address from a pasted reference, unless it is part of a name such as `example.com/api`.
fn strip_host(pasted: &str, is_in_a_name: impl FnOnce(&str) -> bool) -> &str {
    let text = domain::image_name::strip_scheme(pasted);
    let Some((first, rest)) = text.split_once('/') else { return text };
    let is_host = text != pasted || first.contains(['.', ':']) || first == "localhost";
    if is_host && !is_in_a_name(&text[..=first.len()]) { rest } else { text }
}

/// Reports each match in one repository, with its tag or digest.
fn find<'a>(
    index: &'a Index,
    terms: &Terms<'_>,
    name: &str,
    entry: &'a Repository,
    mut report: impl FnMut(Rank, &'a [u8], Hit<'a>),
) {
    if let Some(text) = terms.repository.filter(|text| is_match(name, text)) {
        let rank = match name.strip_suffix(text) {
            Some("") => Rank::Name,
            Some(parent) if parent.ends_with('/') => Rank::LastComponent,
            _ => Rank::PartOfName,
        };
        report(rank, &[], Hit::Repository);
    }
    if let Some(text) = terms.tag {
        for tag in entry.tags.iter().filter(|tag| is_match(tag.name.as_str(), text)) {
            let name = tag.name.as_str().as_bytes();
            let rank = if name.len() == text.len() {
                Rank::Tag
            } else if DigestPrefix::parse(text).is_some() && tag_subject(&tag.name).is_some() {
                Rank::Attachment
            } else {
                Rank::PartOfTag
            };
            report(rank, name, Hit::Tag(tag));
        }
    }
    if let Some(prefix) = &terms.manifest {
        for manifest in entry.manifests.iter().filter(|manifest| prefix.is_start_of(&manifest.digest)) {
            report(Rank::Manifest, &manifest.digest, Hit::Manifest(manifest));
        }
    }
    if let Some(prefix) = &terms.blob {
        let digests = entry.blob_entries.iter().map(|blob| &index.blobs.get(blob.slot).digest);
        digests.filter(|digest| prefix.is_start_of(digest)).for_each(|digest| report(Rank::Blob, digest, Hit::Blob));
    }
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
    let manifest = digest.filter(|_| !matches!(hit, Hit::Blob));
    let block = manifest.map(|digest| BlockMark::of(view, &name, digest)).transpose()?.unwrap_or_default();
    Ok(is_found.then(|| SearchResult {
        blocked: block.reason,
        partly_blocked: block.is_partial,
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
        for text in ["sha256:a", "sha256:abab…", "abababa", &"ab".repeat(32)] {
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
