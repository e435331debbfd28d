//! Layer 1: finds the image names in a report of deployed images.
//!
//! ```text
//! json, yaml   documents, one Kubernetes object at a time
//! object       the images of one object
//! names        lists of names, as people paste them
//! ```

mod json;
mod names;
mod object;
#[cfg(test)]
mod tests;
mod yaml;

use std::collections::BTreeSet;

pub use self::object::add_object;

/// Names of the form `[HOST/]REPOSITORY[:TAG][@DIGEST]`. One from a Kubernetes object may be malformed.
pub type Images = BTreeSet<String>;

/// Takes Kubernetes objects as JSON or YAML, or a list of names. Input that is empty or incomplete is an error.
pub fn parse(text: &str) -> Result<Images, String> {
    let text = strip_fence(text).unwrap_or(text);
    let mut images = Images::new();
    // jsonpath prints `[a b]`.
    let start = text.trim_start();
    if start.starts_with('{')
        || start.strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with(['{', '"', '[']))
    {
        json::add_documents(text, &mut images)?;
    } else if text.lines().any(yaml::is_key_line) {
        yaml::add_documents(text, &mut images)?;
    } else {
        names::add_lines(text, &mut images)?;
    }
    if images.is_empty() { Err("it names no image".to_owned()) } else { Ok(images) }
}

/// The content of a Markdown code block.
fn strip_fence(text: &str) -> Option<&str> {
    Some(text.trim().strip_prefix("```")?.strip_suffix("```")?.split_once('\n')?.1)
}
