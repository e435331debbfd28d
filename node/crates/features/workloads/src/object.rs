//! Finds the images of an object of any kind. A field that holds images can name one in any way, and every other field
//! is searched as [text](crate::text).

use domain::image_name;
use domain::{Digest, Tag};
use serde_json::{Map, Value};

use crate::Images;
use crate::names::add_name;
use crate::text::{self, Name, holds_images, is_id};

type Fields = Map<String, Value>;

/// The keys of the name in an object that describes one image.
const NAME_KEYS: [&str; 5] = ["name", "newName", "reference", "repo", "repository"];
/// Users choose the keys of these objects, so a key says nothing about its value.
const FREE_FORM_KEYS: [&str; 4] = ["annotations", "data", "labels", "stringData"];

/// Takes an object, a name, or a list of either.
pub(crate) fn add_item(item: &Value, images: &mut Images) -> Result<(), String> {
    match item {
        Value::String(name) => return add_name(name, images),
        Value::Array(items) => return items.iter().try_for_each(|item| add_item(item, images)),
        _ => check_last_page(&item["metadata"])?,
    }
    if item["kind"] == "Status" {
        return Err(format!("it has an error of Kubernetes: {:.200}", item["message"].as_str().unwrap_or_default()));
    }
    // In the JSON of `docker ps`, a name without a tag does not mean `latest`.
    if let Some(name) = item["Image"].as_str().filter(|_| item.get("RunningFor").is_some()) {
        return add_name(name, images);
    }
    add_object(item, images);
    Ok(())
}

pub(crate) fn check_last_page(metadata: &Value) -> Result<(), String> {
    let has_more = metadata["continue"].as_str().is_some_and(|cursor| !cursor.is_empty());
    if has_more { Err("it is only one page of a list".to_owned()) } else { Ok(()) }
}

/// Adds every image that the object names, in any field.
pub fn add_object(object: &Value, images: &mut Images) {
    add_text(object, "", images);
}

/// `label` is the key, the variable or the option whose value this is.
fn add_text(value: &Value, label: &str, images: &mut Images) {
    match value {
        Value::String(string) => text::add_words(string, label, images),
        Value::Array(elements) => {
            let mut label = label;
            for element in elements {
                add_text(element, label, images);
                label = element.as_str().unwrap_or_default();
            }
        }
        Value::Object(fields) => add_fields(fields, false, images),
        _ => {}
    }
}

/// `is_image` says that the object describes one image.
fn add_fields(fields: &Fields, is_image: bool, images: &mut Images) {
    if string(fields, "kind") == Some("Secret") {
        return;
    }
    for (key, value) in fields {
        text::add_words(key, "", images);
        let is_name = if is_image {
            NAME_KEYS.contains(&key.as_str())
        } else {
            key == "repository" && fields.contains_key("tag")
        };
        match value {
            _ if is_name || holds_images(key) => add_image_field(fields, key, value, images),
            Value::Object(entries) if FREE_FORM_KEYS.contains(&key.as_str()) => {
                entries.iter().for_each(|(key, value)| add_text(value, key, images));
            }
            _ if key == "value" => add_text(value, string(fields, "name").unwrap_or_default(), images),
            _ => add_text(value, key, images),
        }
    }
}

fn add_image_field(fields: &Fields, key: &str, value: &Value, images: &mut Images) {
    match value {
        Value::String(string) => match text::strip_transport(string.trim()) {
            id if is_id(id) => _ = images.insert(id.to_owned()),
            other => match Name::parse(other) {
                Some(name) => add_completed(name, fields, key, images),
                None => text::add_words(string, key, images),
            },
        },
        Value::Array(elements) => elements.iter().for_each(|element| add_image_field(fields, key, element, images)),
        Value::Object(inner) => add_fields(inner, true, images),
        _ => {}
    }
}

/// Takes the registry, the tag and the digest that a name lacks from the fields beside it.
fn add_completed(name: Name<'_>, fields: &Fields, key: &str, images: &mut Images) {
    let repository = if name.has_host { name.repository.to_owned() } else { qualify(name.repository, fields, key) };
    let digest = name.digest.map(str::to_owned).or_else(|| {
        let ids = ["digest", "imageDigest", "imageID"].into_iter().filter_map(|key| string(fields, key));
        ids.filter_map(|id| Digest::parse(id.rsplit(['@', '/']).next()?).ok()).map(|it| it.to_string()).next()
    });
    let tag_key = format!("{key}Tag");
    let tag = name.tag.map(str::to_owned);
    let tag =
        tag.or_else(|| [tag_key.as_str(), "tag", "newTag", "imageTag"].iter().find_map(|key| tag_at(fields, key)));
    let tags = match (tag, &digest) {
        (Some(tag), _) => vec![tag],
        (None, Some(_)) => Vec::new(),
        // A version may or may not be the tag.
        (None, None) => tag_at(fields, "version").into_iter().chain(["latest".to_owned()]).collect(),
    };
    images.extend(tags.iter().map(|tag| format!("{repository}:{tag}")));
    images.extend(digest.map(|digest| format!("{repository}@{digest}")));
}

/// Adds the host. For a container runtime, a name without one is on Docker Hub.
fn qualify(path: &str, fields: &Fields, key: &str) -> String {
    let keys = ["registry", "imageRegistry", "hub", "repository"].into_iter().filter(|other| *other != key);
    for prefix in keys.filter_map(|key| string(fields, key)) {
        let joined = format!("{}/{path}", prefix.trim_end_matches('/'));
        match Name::parse(&joined).map(|name| name.has_host) {
            Some(true) => return joined,
            Some(false) => return format!("docker.io/{joined}"),
            None => {}
        }
    }
    format!("docker.io/{path}")
}

/// YAML reads a tag such as `7` as a number. Charts also put a digest after the tag.
fn tag_at(fields: &Fields, key: &str) -> Option<String> {
    let text = match fields.get(key)? {
        Value::String(text) => image_name::split(text).0.to_owned(),
        Value::Number(number) => number.to_string(),
        _ => return None,
    };
    Tag::parse(&text).is_ok().then_some(text)
}

fn string<'a>(fields: &'a Fields, key: &str) -> Option<&'a str> {
    fields.get(key)?.as_str()
}
