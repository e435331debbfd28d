//! Finds images in any text. That may hold secrets, so only digests and names with a registry's host count.

use domain::image_name::{self, Pasted};
use domain::{Algorithm, Digest};

use crate::Images;

/// The endings of the keys, variables and options that hold images, without case and punctuation.
const IMAGE_WORDS: [&str; 7] =
    ["image", "images", "imageid", "imagename", "imageref", "imagereference", "imagerepository"];
/// The digits of an image's id, as Docker and CRI-O print it.
const ID_DIGITS: [usize; 2] = [12, 64];

/// A valid name of the form `[HOST/]REPOSITORY[:TAG][@DIGEST]`.
#[derive(Clone, Copy)]
pub(crate) struct Name<'a> {
    /// With the host.
    pub(crate) repository: &'a str,
    pub(crate) has_host: bool,
    pub(crate) tag: Option<&'a str>,
    pub(crate) digest: Option<&'a str>,
}

impl<'a> Name<'a> {
    /// A URL is no name, because its path can be a secret.
    pub(crate) fn parse(text: &'a str) -> Option<Name<'a>> {
        let pasted = Pasted::parse(text);
        if text.contains("://") || pasted.is_some_and(|pasted| !is_host(pasted.host)) {
            return None;
        }
        image_name::parse(pasted.map_or(text, |pasted| pasted.path)).ok()?;
        let (repository, tag, digest) = image_name::split(text);
        Some(Name { repository, has_host: pasted.is_some(), tag, digest })
    }
}

/// False for a login such as `user:password@host`.
fn is_host(text: &str) -> bool {
    let is_port = |port: &str| port.parse::<u16>().is_ok();
    let host = text.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(text, |(host, _)| host);
    match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            host.starts_with(|char: char| char.is_ascii_alphanumeric())
                && host.chars().all(|char| char.is_ascii_alphanumeric() || ".-".contains(char))
        }
    }
}

/// True for a digest, with or without its algorithm, and for a short id.
pub(crate) fn is_id(text: &str) -> bool {
    Digest::parse(text).is_ok() || ID_DIGITS.contains(&text.len()) && text.chars().all(is_hex_digit)
}

fn is_hex_digit(char: char) -> bool {
    matches!(char, '0'..='9' | 'a'..='f')
}

pub(crate) fn holds_images(label: &str) -> bool {
    let letters = label.bytes().rev().filter(u8::is_ascii_alphanumeric).map(|byte| byte.to_ascii_lowercase());
    IMAGE_WORDS.iter().any(|word| letters.clone().take(word.len()).eq(word.bytes().rev()))
}

/// Removes a scheme that only images have.
pub(crate) fn strip_transport(text: &str) -> &str {
    if text.starts_with("http") { text } else { image_name::strip_scheme(text) }
}

/// `label` is the key, the variable or the option whose value the text is.
pub(crate) fn add_words(text: &str, label: &str, images: &mut Images) {
    if !text.contains([':', '/']) {
        return;
    }
    let is_separator = |char: char| !char.is_ascii_alphanumeric() && !"._-/:@".contains(char);
    let mut label = label;
    // `${VARIABLE:-NAME}` has a default.
    for word in text.split(":-").flat_map(|part| part.split(is_separator)).filter(|word| !word.is_empty()) {
        let trimmed = strip_transport(word.trim_end_matches(['.', ':']));
        match Name::parse(trimmed).filter(|name| name.has_host) {
            Some(name) if name.tag.or(name.digest).is_some() => _ = images.insert(trimmed.to_owned()),
            // Without a label, `HOST/PATH` could be the secret address of a webhook.
            Some(_) if holds_images(label) => _ = images.insert(format!("{trimmed}:latest")),
            _ => add_digests(word, images),
        }
        label = word;
    }
}

fn add_digests(word: &str, images: &mut Images) {
    for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
        for (start, name) in word.match_indices(algorithm.name()) {
            let end = start + name.len() + 1 + 2 * algorithm.raw_bytes();
            let is_whole = word.get(end..).is_some_and(|rest| !rest.starts_with(is_hex_digit));
            let digest = word.get(start..end).filter(|digest| is_whole && Digest::parse(digest).is_ok());
            images.extend(digest.map(str::to_owned));
        }
    }
}
