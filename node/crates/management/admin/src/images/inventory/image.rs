//! Describes one image: its platforms, layers, attachments and build, and where it is stored.

use std::collections::BTreeSet;

use boxed::boxed;
use domain::{Digest, Reference};
use proto::admin::{
    ImageAnnotation, ImageAttachment, ImageContents, ImageLayer, ImageManifest, ImageSbom, ShowImageRequest,
    ShowImageResponse,
};
use state::View;

use super::attachments::{self, ATTACHMENTS_MAX, Attachment};
use super::contents;
use super::document::{Descriptor, Document};
use super::query::{self, require_repository};
use super::replicas::{self, Replicas};
use super::summary::Summarizer;
use super::tree::Tree;
use crate::error::TAGS_HINT;
use crate::images::deployments;
use crate::images::marks::BlockMark;
use crate::images::transfer::TransferQuery;
use crate::local::availability::conditions::Conditions;
use crate::local::contents::source;
use crate::local::inventory_index::bundles::Bundles;
use crate::local::inventory_index::cache::IndexGuard;
use crate::local::inventory_index::platforms::Configs;
use crate::local::inventory_index::sizes::Sizer;
use crate::parse::parse_reference;
use crate::{Context, Error, ErrorKind, Visibility};

const READS_MAX: u64 = 200_000;
const TAGS_MAX: usize = 1000;
/// For all platforms together.
const LAYERS_MAX: usize = 1000;
/// For each of platforms, parents and annotations.
const ITEMS_MAX: usize = 100;
const ANNOTATION_CHARS_MAX: usize = 2048;

/// Shows nothing of a blob except the platform. See [`contents::add_contents`].
#[boxed]
pub async fn image(context: &Context, request: ShowImageRequest) -> Result<ShowImageResponse, Error> {
    let services = context.services();
    let conditions = services.availability.conditions();
    let name = request.repository.clone();
    let reading = query::run_with_bundles(context, &name, query::sizes_in, move |view, index, visibility, bundles| {
        read(view, &conditions, index, visibility, bundles, &request)
    });
    let (mut response, mut configs, transfers) = reading.await?;
    replicas::add_transfers(services, &mut response.regions, &transfers).await;
    let root = response.image.as_ref().and_then(|image| Digest::parse(&image.digest).ok());
    let own_config = root.and_then(|root| configs.remove_entry(&root));
    let mut platforms = services.inventory.platforms.resolve(&services.blobs, &services.replication, configs).await;
    if let Some((root, (config, _))) = own_config {
        let platform = contents::platform(services, &response.repository, config).await?;
        platforms.extend(platform.map(|platform| (root.to_string(), platform)));
    }
    for manifest in response.manifests.iter_mut().filter(|manifest| manifest.platform.is_empty()) {
        manifest.platform = platforms.get(&manifest.digest).cloned().unwrap_or_default();
    }
    if let Some(image) = &mut response.image {
        image.platforms.extend(platforms.get(&image.digest).cloned());
        deployments::redact(context, &mut image.deployed);
    }
    deployments::redact(context, &mut response.deployed);
    Ok(response)
}

fn read(
    view: &View,
    conditions: &Conditions,
    index: IndexGuard,
    visibility: &Visibility,
    bundles: &Bundles,
    request: &ShowImageRequest,
) -> Result<(ShowImageResponse, Configs, Vec<TransferQuery>), Error> {
    let reference = parse_reference(&request.reference)?;
    let name = require_repository(view, visibility, &request.repository)?;
    let unknown = || Error::unknown_image(&name, &reference, TAGS_HINT);
    let (digest, tag) = match &reference {
        Reference::Tag(tag) => view.tag(&name, tag)?.map(|row| (row.digest, Some(row))).ok_or_else(unknown)?,
        Reference::Digest(digest) => (*digest, None),
    };
    let row = view.manifest(&name, &digest)?.ok_or_else(unknown)?;
    let mut summarizer = Summarizer::new(view, conditions, &name, bundles, visibility)?;
    summarizer.reader.allow(READS_MAX);
    let tree = summarizer.reader.tree(digest)?.ok_or_else(|| {
        let message = "the image references too many manifests and blobs to be described";
        Error::new(ErrorKind::OutOfRange, message, "query one of its child manifests by digest")
    })?;
    let shared = summarizer.reader.shared(digest, &tree, &Sizer::new(&index, visibility))?;
    drop(index);
    let Replicas { regions, transfers, lost_blobs } =
        replicas::by_region(&mut summarizer.reader, &mut summarizer.checker, visibility, digest, &tree)?;
    summarizer.reader.allow(READS_MAX);
    let parents = view.parents(&name, &digest, ITEMS_MAX + 1)?;
    let block = view.block_of(&name, &digest)?;
    let response = ShowImageResponse {
        revision: view.revision().0,
        repository: name.to_string(),
        image: Some(summarizer.summarize(digest, Some(&tree), TAGS_MAX)?),
        tagged: tag.map(|row| summarizer.tag_push(&row)),
        size: Some(tree.size(&shared)),
        artifact_type: row.artifact_type.unwrap_or_default(),
        subject: row.subject.map(|subject| subject.to_string()),
        parents: parents.iter().take(ITEMS_MAX).map(ToString::to_string).collect(),
        regions,
        lost_blobs,
        missing: tree.missing.len() as u64,
        partial: view.is_partly_fetched(&name, &digest)?,
        counting_since_ms: view.pulls_counted_since()?.unwrap_or(0),
        truncated: parents.len() > ITEMS_MAX,
        deployed: deployments::of_image(view, &name, &digest)?,
        blocked_by: block.as_ref().map(|block| block.digest.to_string()).unwrap_or_default(),
        blocked: block.map(|block| block.reason).unwrap_or_default(),
        ..ShowImageResponse::default()
    };
    let mut details = Details { summarizer, tree, shared, response };
    details.add_all(digest, &parents)?;
    Ok((details.response, details.summarizer.configs, transfers))
}

/// Fills in the lists of a response, each up to its limit.
struct Details<'a> {
    summarizer: Summarizer<'a>,
    tree: Tree,
    shared: BTreeSet<Digest>,
    response: ShowImageResponse,
}

impl Details<'_> {
    fn add_all(&mut self, root: Digest, parents: &[Digest]) -> Result<(), Error> {
        let document = self.summarizer.reader.document(&root)?;
        self.response.truncated |= document.annotations.len() > ITEMS_MAX;
        for (name, value) in document.annotations.iter().take(ITEMS_MAX) {
            let shown =
                ImageAnnotation { name: format!("{name:.255}"), value: format!("{value:.ANNOTATION_CHARS_MAX$}") };
            self.response.truncated |= shown.name != *name || shown.value != *value;
            self.response.annotations.push(shown);
        }
        let mut inside = ImageContents { state: "none".to_owned(), ..ImageContents::default() };
        source::extend(inside.build.get_or_insert_default(), &document.annotations);
        self.response.contents = Some(inside);
        if document.artifact_kinds().iter().any(|(kind, _)| *kind == "sbom") {
            self.add_sboms(root, &document)?;
        }
        match &document.manifests {
            Some(_) => self.add_attachments(root, &document)?,
            None => self.add_manifest(root, &Descriptor::default())?,
        }
        for child in document.manifests.iter().flatten().filter(|child| child.attested().is_none()) {
            child.digest().map(|digest| self.add_manifest(digest, child)).transpose()?;
        }
        // BuildKit records the attestations of a platform only in its index.
        for parent in parents {
            if !self.summarizer.reader.is_exhausted() {
                let mut index = self.summarizer.reader.document(parent)?;
                let children = index.manifests.get_or_insert_default();
                children.retain(|child| child.attested() == Some(root));
                if !children.is_empty() {
                    self.add_attachments(root, &index)?;
                }
            }
        }
        self.response.truncated |= self.summarizer.reader.is_exhausted();
        Ok(())
    }

    fn add_manifest(&mut self, digest: Digest, descriptor: &Descriptor) -> Result<(), Error> {
        let is_shown = self.response.manifests.len() < ITEMS_MAX;
        let Some(tree) = (if is_shown { self.summarizer.reader.tree(digest)? } else { None }) else {
            self.response.truncated = true;
            return Ok(());
        };
        let (document, platform) = (self.summarizer.reader.document(&digest)?, descriptor.platform.name());
        if platform.is_empty() {
            self.summarizer.request_platform(digest, &document)?;
        }
        let layers_max = LAYERS_MAX - self.response.manifests.iter().map(|shown| shown.layers.len()).sum::<usize>();
        self.response.truncated |= document.layers.len() > layers_max;
        let media_type = tree.manifests.get(&digest).map_or(&descriptor.media_type, |(row, _)| &row.media_type);
        let block = BlockMark::of(self.summarizer.reader.view, self.summarizer.reader.repository, digest)?;
        let manifest = ImageManifest {
            blocked: block.reason,
            partly_blocked: block.is_partial,
            digest: digest.to_string(),
            platform,
            media_type: format!("{media_type:.255}"),
            // A build cache is an index of blobs.
            bytes: self.tree.blobs.get(&digest).map_or(0, |blob| blob.bytes).max(tree.bytes()),
            missing: self.tree.missing.contains(&digest),
            config: document.config.as_ref().map(|config| self.layer(config)),
            layers: document.layers.iter().take(layers_max).map(|layer| self.layer(layer)).collect(),
        };
        if let Some(inside) = self.response.contents.as_mut().filter(|inside| inside.manifest.is_empty())
            && matches!(document.kind(), "image" | "chart")
            && contents::select(inside, &manifest)
        {
            source::extend(inside.build.get_or_insert_default(), &document.annotations);
        }
        self.response.manifests.push(manifest);
        self.add_attachments(digest, &document)
    }

    fn add_sboms(&mut self, manifest: Digest, document: &Document) -> Result<(), Error> {
        for layer in document.sbom_layers() {
            if self.response.sboms.len() == ATTACHMENTS_MAX {
                self.response.truncated = true;
                break;
            }
            let Some(digest) = layer.digest() else { continue };
            let stored = self.summarizer.reader.blob(&digest)?;
            self.response.sboms.push(ImageSbom {
                digest: digest.to_string(),
                manifest: manifest.to_string(),
                media_type: format!("{:.255}", layer.media_type),
                bytes: stored.map_or(layer.size, |blob| blob.bytes),
                missing: stored.is_none(),
            });
        }
        Ok(())
    }

    fn layer(&self, descriptor: &Descriptor) -> ImageLayer {
        let stored = descriptor.digest().and_then(|digest| self.tree.blobs.get_key_value(&digest));
        let title = descriptor.annotations.get("org.opencontainers.image.title");
        ImageLayer {
            digest: format!("{:.255}", descriptor.digest),
            media_type: format!("{:.255}", descriptor.media_type),
            bytes: stored.map_or(descriptor.size, |(_, blob)| blob.bytes),
            shared: stored.is_some_and(|(digest, _)| self.shared.contains(digest)),
            missing: stored.is_none(),
            title: title.map(|title| format!("{title:.255}")).unwrap_or_default(),
            command: String::new(),
        }
    }

    fn add_attachments(&mut self, subject: Digest, document: &Document) -> Result<(), Error> {
        for attachment in attachments::find(&mut self.summarizer.reader, subject, document)? {
            let Attachment { digest, row, subject, kind, source, artifact_type } = attachment;
            let (shown, text) = (&mut self.response.attachments, digest.to_string());
            if shown.iter().any(|known| known.digest == text && known.kind == kind) {
                continue;
            }
            let Some(tree) = self.summarizer.reader.tree(digest)?.filter(|_| shown.len() < ATTACHMENTS_MAX) else {
                self.response.truncated = true;
                break;
            };
            shown.push(ImageAttachment {
                digest: text,
                kind: kind.to_owned(),
                source: source.to_owned(),
                artifact_type,
                subject: subject.to_string(),
                bytes: tree.bytes(),
                pushed: Some(self.summarizer.manifest_push(&row)),
            });
            if kind == "sbom" {
                let document = self.summarizer.reader.document(&digest)?;
                self.add_sboms(digest, &document)?;
            }
        }
        Ok(())
    }
}
