//! Compiles every file in `proto/` with protox, so that the build does not need protoc.

mod services;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::{Path, PathBuf};

use prost_build::Config;
use protox::prost_reflect::prost_types::FileDescriptorSet;
use protox::prost_reflect::prost_types::field_descriptor_proto::{Label, Type};

const ADMIN_PACKAGE: &str = "longshore.admin.v1";
/// The files whose messages also appear in the OpenAPI document.
const OPENAPI_FILES: [&str; 10] = [
    "blocks.proto",
    "deployments.proto",
    "gates.proto",
    "identity.proto",
    "inventory.proto",
    "overview.proto",
    "pull_log.proto",
    "remotes.proto",
    "sites.proto",
    "trash.proto",
];
/// Further such messages. They stay in admin.proto, because generated clients import a message by its file.
const OPENAPI_MESSAGES: [&str; 13] = [
    "RemoveNamespaceRequest",
    "ScanStatusResponse",
    "ShowScanRequest",
    "ShowScanResponse",
    "FindImagesRequest",
    "FindImagesResponse",
    "ListScanExceptionsRequest",
    "ListScanExceptionsResponse",
    "ExportRun",
    "TagHistoryRequest",
    "TagHistoryResponse",
    "RollbackTagRequest",
    "RollbackTagResponse",
];
/// Response messages that appear in the OpenAPI document, with their names there. Their schemas allow unknown fields.
const OPENAPI_NAMES: [(&str, &str); 10] = [
    ("AvailabilityStatus", "Availability"),
    ("Namespace", "Namespace"),
    ("NamespaceSummary", "NamespaceSummary"),
    ("Link", "PeerLink"),
    ("Problem", "NodeProblem"),
    ("Refusal", "Refusal"),
    ("Risk", "Risk"),
    ("Scrub", "ScrubProgress"),
    ("Unapplied", "Unapplied"),
    ("WebhookAttempt", "Delivery"),
];

fn main() -> Result<(), Box<dyn Error>> {
    let root = Path::new("proto");
    println!("cargo:rerun-if-changed={}", root.display());
    let mut files = Vec::<PathBuf>::new();
    for entry in std::fs::read_dir(root)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "proto") {
            files.push(path);
        }
    }
    files.sort();
    let mut descriptors = protox::compile(&files, [root])?;
    let change_responses = remove_change_fields(&mut descriptors);
    let mut config = Config::new();
    // Generate `Bytes` fields, so that payloads are shared instead of copied.
    config.bytes(["."]);
    // Sorted maps always encode to the same bytes, which the deterministic simulation needs.
    config.btree_map(["."]);
    config.service_generator(Box::new(services::Generator { change_responses }));
    derive_serde(&mut config, &descriptors);
    // The JSON status lists these among the cluster's other problems.
    config.field_attribute(format!(".{ADMIN_PACKAGE}.AvailabilityStatus.problems"), "#[serde(skip)]");
    // Only `cluster-cli` and the console use these, to ask for consent.
    for field in ["Risk.keys", "Risk.name_to_type", "Change.classified", "PreviewChangeResponse.classified"] {
        config.field_attribute(format!(".{ADMIN_PACKAGE}.{field}"), "#[serde(skip)]");
    }
    config.compile_fds(descriptors)?;
    Ok(())
}

/// The node and the CLI handle the field `change` of all responses in one place, as a `ChangeReport`. So the Rust types
/// of those responses leave it out. Returns their names.
fn remove_change_fields(descriptors: &mut FileDescriptorSet) -> Vec<String> {
    let files = descriptors.file.iter_mut().filter(|file| file.package() == ADMIN_PACKAGE);
    let responses = files.flat_map(|file| &mut file.message_type).filter(|message| message.name() != "ChangeReport");
    responses
        .filter_map(|message| message.field.pop_if(|field| field.number() == 100).and(message.name.clone()))
        .collect()
}

/// Derives `Deserialize` for admin requests and `Serialize` for admin responses, including the messages in them.
/// Deriving both for every message would slow the build.
fn derive_serde(config: &mut Config, descriptors: &FileDescriptorSet) {
    let files = || descriptors.file.iter().filter(|file| file.package() == ADMIN_PACKAGE);
    let messages = files().flat_map(|file| &file.message_type);
    let messages: BTreeMap<_, _> =
        messages.map(|message| (format!(".{ADMIN_PACKAGE}.{}", message.name()), message)).collect();
    let methods = files().flat_map(|file| &file.service).flat_map(|service| &service.method);
    let mut pending: Vec<_> = methods
        .flat_map(|method| [(method.input_type(), "serde::Deserialize"), (method.output_type(), "serde::Serialize")])
        .collect();
    let documented = files().filter(|file| OPENAPI_FILES.contains(&file.name())).flat_map(|file| &file.message_type);
    let documented = documented.map(|message| message.name()).chain(OPENAPI_MESSAGES);
    let documented = documented.chain(OPENAPI_NAMES.map(|(message, _)| message));
    let documented: Vec<_> = documented.map(|name| format!(".{ADMIN_PACKAGE}.{name}")).collect();
    for name in &documented {
        let serde = if name.ends_with("Request") { "serde::Deserialize" } else { "serde::Serialize" };
        pending.extend([(name.as_str(), serde), (name.as_str(), "schemars::JsonSchema")]);
    }
    let mut derives = BTreeMap::<&str, BTreeSet<String>>::new();
    while let Some((name, derive)) = pending.pop() {
        if let Some(message) = messages.get(name)
            && derives.entry(name).or_default().insert(format!("{derive},"))
        {
            pending.extend(message.field.iter().map(|field| (field.type_name(), derive)));
        }
    }
    for (name, traits) in derives {
        let traits = String::from_iter(traits);
        let attribute = match OPENAPI_NAMES.iter().find(|(message, _)| *message == messages[name].name()) {
            Some((_, schema)) => format!(r#"#[schemars(rename = "{schema}")]"#),
            None => "#[serde(default, deny_unknown_fields)]".to_owned(),
        };
        config
            .type_attribute(name, format!(r#"#[derive({traits})] #[serde(rename_all = "snake_case")]"#))
            .message_attribute(name, attribute);
        for field in messages[name].field.iter().filter(|field| field.r#type() == Type::Bytes) {
            let attribute = match field.label() {
                Label::Repeated => r#"#[serde(serialize_with = "crate::base64_field::serialize_list")]"#,
                _ => r#"#[serde(with = "crate::base64_field")]"#,
            };
            config.field_attribute(format!("{name}.{}", field.name()), attribute);
        }
    }
}
