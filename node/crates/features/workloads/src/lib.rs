//! Layer 1: finds the image names in a report of deployed images.
//!
//! ```text
//! json, yaml   documents, one Kubernetes object at a time
//! object       the images of one object
//! names        lists of names
//! text         names and digests in any text
//! ```

mod json;
mod names;
mod object;
#[cfg(test)]
mod tests;
mod text;
mod yaml;

use std::collections::BTreeSet;

pub use self::object::add_object;

/// Names of the form `[HOST/]REPOSITORY[:TAG][@DIGEST]`, digests, and ids of images.
pub type Images = BTreeSet<String>;

/// Takes Kubernetes objects as JSON or YAML, or a list of names. Input that is empty or incomplete is an error.
pub fn parse(text: &str) -> Result<Images, String> {
    let mut images = Images::new();
    // A name can start with an IPv6 address in brackets.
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
