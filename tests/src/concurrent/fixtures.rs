//! The content that the workload pushes. There are few tags and the images share layers, so that clients conflict
//! often.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::content::{Content, Random};
use crate::history::{self, ManifestCatalog, Name};
use crate::image::{Blob, Image, MANIFEST, Manifest};
use bytes::Bytes;
use serde_json::json;

/// The main repository, followed by the source repositories for mounts.
const REPOSITORIES: [&str; 3] = ["crowd/app", "crowd/base", "other/base"];
/// Unsorted and with common prefixes, to exercise list ordering.
const TAGS: [&str; 8] = ["v1.0", "latest", "v1", "V1", "v10", "_x", "v1-rc", "a"];
const ARTIFACT_TYPES: [&str; 2] = ["application/vnd.example.sbom", "application/vnd.example.signature"];
/// Layer sizes in bytes.
const LAYER_SIZES: [u64; 8] = [1, 37, 512, 4096, 9000, 20_000, 70_000, 150_000];
const IMAGES: u64 = 6;
/// Number of blobs that no manifest references. Clients can always delete these.
const UNREFERENCED_BLOBS: u64 = 3;

/// Clients read and delete only this many of the latest manifests.
const RECENT_MANIFESTS: usize = 24;

/// A blob to push.
pub struct BlobFixture {
    /// `sha256:…`
    pub digest: Name,
    pub bytes: Bytes,
}

/// A manifest to put.
pub struct ManifestFixture {
    /// `sha256:…`
    pub digest: Name,
    pub manifest: Manifest,
    /// The referenced blobs, as indexes into [`Fixtures::blobs`].
    pub blobs: Vec<usize>,
    pub subject: Option<Name>,
}

/// All names and content that one workload uses.
pub struct Fixtures {
    /// The first one is the main repository.
    pub repositories: Vec<Name>,
    pub tags: Vec<Name>,
    pub artifact_types: Vec<Name>,
    pub blobs: Vec<BlobFixture>,
    /// Indexes of the blobs that no manifest references.
    pub unreferenced: Vec<usize>,
    pub manifests: Vec<ManifestFixture>,
    /// What each manifest references, for the model.
    pub contents: Arc<ManifestCatalog>,
    /// Index of the next manifest that has never been pushed.
    next_fresh: AtomicUsize,
}

fn names(names: &[&str]) -> Vec<Name> {
    names.iter().map(|name| Name::from(*name)).collect()
}

impl Fixtures {
    pub fn new(seed: u64) -> Fixtures {
        Fixtures::with_prefix("", seed, 0)
    }

    /// Generates fixtures whose repository names start with `prefix`. Adds `fresh` unique manifests, each meant to be
    /// pushed once, so that a digest identifies its write.
    pub fn with_prefix(prefix: &str, seed: u64, fresh: usize) -> Fixtures {
        let repository = |name: &&str| Name::from(format!("{prefix}{name}"));
        let mut fixtures = Fixtures {
            repositories: REPOSITORIES.iter().map(repository).collect(),
            tags: names(&TAGS),
            artifact_types: names(&ARTIFACT_TYPES),
            blobs: Vec::new(),
            unreferenced: Vec::new(),
            manifests: Vec::new(),
            contents: Arc::default(),
            next_fresh: AtomicUsize::new(0),
        };
        let mut random = Random::new(seed);
        let layers: Vec<Content> = LAYER_SIZES.iter().map(|len| Content::new(random.next(), *len)).collect();
        let images: Vec<Image> = (0..IMAGES)
            .map(|number| {
                let mut image_layers = layers.clone();
                image_layers.retain(|_| random.below(3) == 0);
                image_layers
                    .push(layers[usize::try_from(number).expect("the index fits in usize") % layers.len()].clone());
                image_layers.dedup_by(|left, right| left.digest() == right.digest());
                Image::from_layers(seed.wrapping_add(number), &image_layers)
            })
            .collect();
        let mut contents = ManifestCatalog::new();
        for image in &images {
            fixtures.add(&mut contents, image.manifest.clone(), &image.blobs, history::ManifestRefs::default());
        }
        let index = Manifest::index(&[&images[0].manifest, &images[1].manifest]);
        let manifests = images[..2].iter().map(|image| Name::from(image.manifest.digest.as_str())).collect();
        fixtures.add(
            &mut contents,
            index,
            &[],
            history::ManifestRefs { manifests, ..history::ManifestRefs::default() },
        );
        for (number, subject) in [(0, &images[0]), (1, &images[0]), (2, &images[1])] {
            let artifact_type = ARTIFACT_TYPES[number % ARTIFACT_TYPES.len()];
            let blobs = [Blob::Literal(Bytes::from_static(b"{}")), Blob::Generated(layers[number + 1].clone())];
            let manifest = artifact(&blobs, artifact_type, &subject.manifest);
            let (subject, artifact_type) = (subject.manifest.digest.as_str().into(), artifact_type.into());
            let content = history::ManifestRefs {
                subject: Some(subject),
                artifact_type: Some(artifact_type),
                ..Default::default()
            };
            fixtures.add(&mut contents, manifest, &blobs, content);
        }
        for number in 0..UNREFERENCED_BLOBS {
            let unreferenced = fixtures.add_blob(&Blob::Generated(Content::new(random.next(), 100 + number)));
            fixtures.unreferenced.push(unreferenced);
        }
        *fixtures.next_fresh.get_mut() = fixtures.manifests.len();
        for number in 0..fresh {
            let image = &images[number % images.len()];
            fixtures.add(
                &mut contents,
                with_annotation(&image.manifest, number),
                &image.blobs,
                history::ManifestRefs::default(),
            );
        }
        fixtures.contents = Arc::new(contents);
        fixtures
    }

    /// True if some manifests have never been pushed.
    pub fn has_fresh(&self) -> bool {
        self.next_fresh.load(Ordering::Relaxed) < self.manifests.len()
    }

    /// Claims a manifest that has never been pushed, and returns its index.
    pub fn take_fresh(&self) -> Option<usize> {
        let next = self.next_fresh.fetch_add(1, Ordering::Relaxed);
        (next < self.manifests.len()).then_some(next)
    }

    /// Indexes of the latest manifests that may have been pushed.
    pub fn recent(&self) -> Range<usize> {
        let end = self.next_fresh.load(Ordering::Relaxed).min(self.manifests.len());
        end.saturating_sub(RECENT_MANIFESTS)..end
    }

    fn add(
        &mut self,
        contents: &mut ManifestCatalog,
        manifest: Manifest,
        blobs: &[Blob],
        content: history::ManifestRefs,
    ) {
        let digest: Name = manifest.digest.as_str().into();
        let blobs: Vec<usize> = blobs.iter().map(|blob| self.add_blob(blob)).collect();
        let named = blobs.iter().map(|index| self.blobs[*index].digest.clone()).collect();
        // An image's artifact type defaults to its config's media type. No client filters by that, so the model omits
        // it.
        contents.insert(digest.clone(), history::ManifestRefs { blobs: named, ..content.clone() });
        self.manifests.push(ManifestFixture { digest, manifest, blobs, subject: content.subject });
    }

    fn add_blob(&mut self, blob: &Blob) -> usize {
        let digest: Name = blob.digest().into();
        if let Some(index) = self.blobs.iter().position(|existing| existing.digest == digest) {
            return index;
        }
        let bytes = match blob {
            Blob::Generated(content) => content.bytes(),
            Blob::Literal(bytes) => bytes.clone(),
        };
        self.blobs.push(BlobFixture { digest, bytes });
        self.blobs.len() - 1
    }

    /// Digests of the manifests that have referrers.
    pub fn subjects(&self) -> Vec<Name> {
        let mut subjects: Vec<Name> = self.manifests.iter().filter_map(|fixture| fixture.subject.clone()).collect();
        subjects.dedup();
        subjects
    }

    /// A manifest by its digest.
    pub fn manifest(&self, digest: &str) -> Option<&ManifestFixture> {
        self.manifests.iter().find(|fixture| &*fixture.digest == digest)
    }
}

/// Copies a manifest and makes it unique with an annotation.
fn with_annotation(manifest: &Manifest, number: usize) -> Manifest {
    let mut body: serde_json::Value = serde_json::from_slice(&manifest.body).expect("generated manifests are JSON");
    body["annotations"] = json!({"org.example.push": number.to_string()});
    Manifest::new(manifest.media_type, Bytes::from(body.to_string()))
}

fn artifact(blobs: &[Blob; 2], artifact_type: &str, subject: &Manifest) -> Manifest {
    let body = json!({
        "schemaVersion": 2, "mediaType": MANIFEST, "artifactType": artifact_type,
        "config": {
            "mediaType": "application/vnd.oci.empty.v1+json", "digest": blobs[0].digest(), "size": blobs[0].len(),
        },
        "layers": [{"mediaType": "application/octet-stream", "digest": blobs[1].digest(), "size": blobs[1].len()}],
        "subject": {"mediaType": subject.media_type, "digest": subject.digest, "size": subject.body.len()},
    });
    Manifest::new(MANIFEST, Bytes::from(body.to_string()))
}
