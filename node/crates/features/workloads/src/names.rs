//! Reads image names that are separated by lines, spaces or commas.

use domain::image_name::{self, Pasted};

use crate::Images;

/// Words beside the names in the output of `grep image`, `kubectl describe` and custom columns.
pub(crate) const LABELS: [&str; 10] = ["", "-", "---", "image", "imageID", "Image", "ID", "IMAGE", "IMAGES", "<none>"];

pub(crate) fn add_lines(text: &str, images: &mut Images) -> Result<(), String> {
    for (number, line) in text.lines().enumerate() {
        let words = line.split(|char: char| char.is_whitespace() || char == ',');
        let mut words = Vec::from_iter(words.filter(|word| !word.is_empty()).take_while(|word| !word.starts_with('#')));
        // `uniq -c` puts a count first.
        if words.len() > 1 && words[0].bytes().all(|byte| byte.is_ascii_digit()) {
            words.remove(0);
        }
        for word in words.into_iter().map(strip_brackets) {
            let name = ['"', '\''].into_iter().find_map(|quote| word.strip_prefix(quote)?.strip_suffix(quote));
            if !LABELS.contains(&name.unwrap_or(word.trim_end_matches(':').trim_matches('"'))) {
                add_name(name.unwrap_or(word), images).map_err(|problem| format!("line {}: {problem}", number + 1))?;
            }
        }
    }
    Ok(())
}

/// Removes those of jsonpath, but not those of an IPv6 address.
fn strip_brackets(word: &str) -> &str {
    let word = word.trim_end_matches(']');
    if word.contains(']') { word } else { word.trim_start_matches('[') }
}

pub(crate) fn add_name(text: &str, images: &mut Images) -> Result<(), String> {
    let name = image_name::strip_scheme(text);
    let path = Pasted::parse(text).map_or(name, |pasted| pasted.path);
    image_name::parse(path).map_err(|_| format!("`{text:.200}` is not an image name"))?;
    images.insert(name.to_owned());
    Ok(())
}
