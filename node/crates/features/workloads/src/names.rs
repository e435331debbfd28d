//! Reads image names that are separated by lines, spaces or commas.

use domain::ShortDigest;
use domain::image_name::{self, Pasted};

use crate::Images;

/// Every word is a name, a digest or an id. `#` starts a comment.
pub(crate) fn add_lines(text: &str, images: &mut Images) -> Result<(), String> {
    for (number, line) in (1..).zip(text.lines().flat_map(|line| line.split('\r'))) {
        let words = line.split(|char: char| char.is_whitespace() || char == ',').filter(|word| !word.is_empty());
        for word in words.take_while(|word| !word.starts_with('#')) {
            add_name(word, images).map_err(|problem| format!("line {number}: {problem}"))?;
        }
    }
    Ok(())
}

pub(crate) fn add_name(text: &str, images: &mut Images) -> Result<(), String> {
    let name = image_name::strip_scheme(text);
    let path = Pasted::parse(text).map_or(name, |pasted| pasted.path);
    if image_name::parse(path).is_err() && !matches!(ShortDigest::split(path), Some((_, _, ""))) {
        return Err(format!("`{text:.200}` is not an image name"));
    }
    images.insert(name.to_owned());
    Ok(())
}
