//! Finds the images of a Kubernetes object. It takes every field `image`, so it works for custom resources too.

use std::collections::HashMap;

use domain::image_name::{self, Pasted};
use serde_json::Value;

use crate::Images;
use crate::names::add_name;

/// The kinds that always have a container.
const WORKLOADS: [&str; 7] = ["Pod", "Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "Job", "CronJob"];

/// Adds the tags in templates and the digests that run. Also takes a name, or a list of either.
pub fn add_object(object: &Value, images: &mut Images) -> Result<(), String> {
    match object {
        Value::String(name) => return add_name(name, images),
        Value::Array(objects) => return objects.iter().try_for_each(|object| add_object(object, images)),
        _ => check_last_page(&object["metadata"])?,
    }
    let kind = object["kind"].as_str().unwrap_or_default();
    let mut containers = Vec::new();
    find_containers(object, &mut containers);
    if kind == "Status" {
        return Err(format!("it has an error of Kubernetes: {:.200}", object["message"].as_str().unwrap_or_default()));
    } else if containers.is_empty()
        && (WORKLOADS.contains(&kind) || kind.is_empty() && object.get("apiVersion").is_some())
    {
        let name = object["metadata"]["name"].as_str().unwrap_or("without a name");
        return Err(format!("the object {name:.200} has no image, so the input is truncated"));
    }
    let (statuses, specs): (Vec<_>, Vec<_>) = containers.into_iter().partition(|it| it.get("imageID").is_some());
    let requested = HashMap::<_, _>::from_iter(specs.iter().map(|spec| (spec["name"].as_str(), image_of(spec))));
    images.extend(specs.into_iter().filter_map(image_of).map(qualify));
    for status in statuses {
        let image = requested.get(&status["name"].as_str()).copied().flatten().or(image_of(status));
        images.extend(image.map(qualify));
        // A runtime reports the first repository from which it got these bytes, which may not be the container's.
        if let Some((repository, digest)) = status["imageID"].as_str().and_then(|id| id.split_once('@')) {
            let repositories = image.map(|image| image_name::split(image).0).into_iter().chain([repository]);
            images.extend(repositories.map(|repository| format!("{}@{digest}", qualify(repository))));
        }
    }
    Ok(())
}

pub(crate) fn check_last_page(metadata: &Value) -> Result<(), String> {
    let has_more = metadata["continue"].as_str().is_some_and(|cursor| !cursor.is_empty());
    if has_more { Err("it is only one page of a list".to_owned()) } else { Ok(()) }
}

/// Containers, their statuses, and image volumes.
fn find_containers<'a>(value: &'a Value, found: &mut Vec<&'a Value>) {
    match value {
        Value::Array(elements) => elements.iter().for_each(|element| find_containers(element, found)),
        Value::Object(entries) => {
            found.extend((image_of(value).is_some() || entries.contains_key("imageID")).then_some(value));
            let inner = entries.iter().filter(|(key, _)| !["metadata", "data", "stringData"].contains(&key.as_str()));
            inner.for_each(|(_, inner)| find_containers(inner, found));
        }
        _ => {}
    }
}

/// `None` for the bare id of a config, which a runtime reports for an image without a tag.
fn image_of(container: &Value) -> Option<&str> {
    let image = container["image"].as_str().or(container["image"]["reference"].as_str())?.trim();
    (!image.is_empty() && !image.starts_with("sha256:")).then_some(image)
}

/// For a container runtime, a name without a host is on Docker Hub.
fn qualify(image: &str) -> String {
    let image = image_name::strip_scheme(image);
    if Pasted::parse(image).is_some() { image.to_owned() } else { format!("docker.io/{image}") }
}
