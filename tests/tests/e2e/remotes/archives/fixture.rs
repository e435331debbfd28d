//! A cluster that may import from a scratch directory, and content for it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use domain::media_type::DOCKER_SCHEMA_1;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{Blob, Image, Manifest};
use tests::operator::Operator;
use tests::registry::Registry;
use tests::wait;

/// Contents by relative path.
pub(super) type Files = BTreeMap<String, Vec<u8>>;

pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) cli: Operator,
    pub(super) registry: Registry,
    scratch: tempfile::TempDir,
}

impl Site {
    pub(super) async fn start() -> Site {
        Site::start_with(Options::default()).await
    }

    pub(super) async fn start_with(mut options: Options) -> Site {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        options.settings.push(("import.directories", json!([scratch.path()]).to_string()));
        let cluster = Cluster::start(1, options).await;
        Site { cli: Operator(cluster.regions[0].endpoint()), registry: cluster.at(0), cluster, scratch }
    }

    /// A path from which this site may import.
    pub(super) fn path(&self, name: &str) -> String {
        self.scratch.path().join(name).display().to_string()
    }

    pub(super) async fn push(&self, repository: &str, reference: &str, image: &Image) {
        self.registry.push_image(repository, reference, image).await.expect("the push succeeds");
    }

    pub(super) async fn assert_serves(&self, repository: &str, reference: &str, image: &Image) {
        let pulled = self.registry.pull_image(repository, reference, image).await;
        pulled.unwrap_or_else(|error| panic!("{repository} {reference}: {error:?}"));
    }

    pub(super) async fn assert_lacks(&self, path: &str) {
        let request = HttpRequest::new(Method::GET, format!("/v2/{path}"));
        self.registry.expect(request, StatusCode::NOT_FOUND).await.expect("it is absent");
    }

    pub(super) async fn get(&self, path: &str) -> String {
        let request = HttpRequest::new(Method::GET, format!("/v2/{path}"));
        self.registry.expect(request, StatusCode::OK).await.expect("it exists").text()
    }

    pub(super) async fn export(&self, arguments: &str) -> Value {
        self.cli.json(&format!("export {arguments}")).await.expect("the export succeeds").remove(0)
    }

    pub(super) async fn import(&self, name: &str, from: &str) {
        assert_eq!(self.import_problems(name, from).await, "");
    }

    /// Runs one pass, and returns the text of its errors.
    pub(super) async fn import_problems(&self, name: &str, from: &str) -> String {
        self.cli.run(&format!("import start {name} --from {from}")).await;
        wait::until("the pass to end", WAIT_TIMEOUT, || async {
            let status = self.cli.json(&format!("import status {name}")).await?.remove(0);
            let mut text = status["last_error"].as_str().expect("a string").to_owned();
            if status["busy"] == true && text.is_empty() {
                return Err(status.to_string());
            }
            text.extend(status["problems"].as_array().expect("a list").iter().map(Value::to_string));
            Ok(text)
        })
        .await
    }
}

/// A schema 1 image without signatures, as distribution stores it.
pub(super) fn schema1_payload() -> Image {
    let blobs = Image::new(90, &[300]).blobs;
    let layers = [0, 1, 0].map(|index| json!({ "blobSum": blobs[index].digest() }));
    let payload = json!({ "schemaVersion": 1, "fsLayers": layers, "history": [{}, {}, {}] });
    Image { blobs, manifest: Manifest::new(DOCKER_SCHEMA_1, format!("{payload:#}").into()) }
}

pub(super) fn bytes_of(blob: &Blob) -> Vec<u8> {
    match blob {
        Blob::Generated(content) => content.bytes().to_vec(),
        Blob::Literal(bytes) => bytes.to_vec(),
    }
}

/// The digest of an image's largest blob.
pub(super) fn layer(image: &Image) -> String {
    image.blobs.iter().max_by_key(|blob| blob.len()).expect("the image has blobs").digest()
}

pub(super) fn blob_path(digest: &str) -> String {
    format!("blobs/{}", digest.replace(':', "/"))
}

pub(super) fn write_files(root: &str, files: &Files) {
    for (name, content) in files {
        let path = Path::new(root).join(name);
        fs::create_dir_all(path.parent().expect("a parent")).and_then(|()| fs::write(path, content)).expect("written");
    }
}

pub(super) fn read_files(root: &str) -> Files {
    let (mut files, mut pending) = (Files::new(), vec![PathBuf::from(root)]);
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(path).expect("listed").flatten().map(|entry| entry.path()));
        } else {
            let name = path.strip_prefix(root).expect("below the root").display().to_string();
            files.insert(name, fs::read(path).expect("read"));
        }
    }
    files
}

pub(super) fn unpack(tar: &[u8]) -> Files {
    let directory = tempfile::tempdir().expect("a temporary directory");
    tar::Archive::new(tar).unpack(directory.path()).expect("a valid tar file");
    read_files(&directory.path().to_string_lossy())
}
