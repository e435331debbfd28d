//! What one case works with: a mock of the product, and a prefix in the shared cluster.

use std::path::{Path, PathBuf};

use http::Method;
use serde_json::Value;
use tests::client::{HttpRequest, HttpResponse};
use tests::cluster::Cluster;
use tests::image::Image;
use tests::operator::Operator;
use tests::registry::Registry;
use tests::source_registry::SourceRegistry;
use tests::source_registry::profile::{Profile, Project, VendorApi};

pub(super) const PASSWORD: &str = "the-password";
/// Repositories that the account cannot read: in a private project, in an unknown project, and without a project.
pub(super) const UNREADABLE: [&str; 3] = ["private/app", "fresh/app", "single"];

/// Methods take repository names without the local prefix and without the product's namespace.
pub(super) struct Case {
    pub(super) profile: Profile,
    /// Has the projects `team` and `private`, and two entries on each page of a listing.
    pub(super) remote: SourceRegistry,
    pub(super) cli: Operator,
    pub(super) registry: Registry,
    /// The local prefix, and the name of the upstream, import or mirror.
    pub(super) name: String,
    /// The node may import from here.
    pub(super) directory: PathBuf,
    number: u64,
}

impl Case {
    pub(super) async fn new(cluster: &Cluster, directory: &Path, profile: Profile, number: u64) -> Case {
        let remote = SourceRegistry::imitating(profile, &format!("ci:{PASSWORD}")).await;
        remote.set_project("team", Project::Ordinary);
        remote.set_project("private", Project::Private);
        remote.set_page_size(2);
        let case = Case {
            profile,
            remote,
            cli: Operator(cluster.regions[0].endpoint()),
            registry: cluster.at(0),
            name: format!("case-{number}"),
            directory: directory.to_owned(),
            number,
        };
        case.seed("private/app", "v1", 99).await;
        case
    }

    /// Images of different cases share no blobs.
    pub(super) fn image(&self, seed: u64) -> Image {
        self.image_of_size(seed, 100)
    }

    pub(super) fn image_of_size(&self, seed: u64, layer_bytes: u64) -> Image {
        Image::new(self.unique(seed), &[layer_bytes])
    }

    pub(super) fn unique(&self, seed: u64) -> u64 {
        self.number * 100 + seed
    }

    pub(super) fn local_name(&self, repository: &str) -> String {
        format!("{}/{repository}", self.name)
    }

    pub(super) fn remote_name(&self, repository: &str) -> String {
        format!("{}{repository}", self.profile.namespace)
    }

    /// Stores an image in the mock.
    pub(super) async fn seed(&self, repository: &str, tag: &str, seed: u64) -> Image {
        let image = self.image(seed);
        self.remote.push_image(&self.remote_name(repository), tag, &image).await;
        image
    }

    /// Pushes an image to the cluster.
    pub(super) async fn push(&self, repository: &str, reference: &str, image: &Image) {
        self.registry.push_image(&self.local_name(repository), reference, image).await.expect("the push succeeds");
    }

    /// The URL of `path` in the product's namespace, and the flags to reach it.
    pub(super) fn connection(&self, path: &str) -> String {
        self.connection_with(path, PASSWORD)
    }

    pub(super) fn connection_with(&self, path: &str, password: &str) -> String {
        let url = format!("{}/{}", self.remote.url(), self.remote_name(path));
        let connection = format!("{} {}", url.trim_end_matches('/'), self.remote.allow_flags());
        if !self.profile.has_accounts {
            return connection;
        }
        format!("{connection} --username ci --password-file {}", self.password_file(password).display())
    }

    pub(super) fn password_file(&self, password: &str) -> PathBuf {
        let file = self.directory.join("password");
        std::fs::write(&file, password).expect("the test directory is writable");
        file
    }

    /// An `import start` that lists the catalog.
    pub(super) fn import_command(&self) -> String {
        format!("import start {0} --prefix {0} --from {1}", self.name, self.connection(""))
    }

    /// An `import start` that finds `repositories` in the best way that the product offers.
    pub(super) fn import_command_for(&self, repositories: &[&str]) -> String {
        let mut command = self.import_command();
        if self.profile.vendor_api == Some(VendorApi::GitLab) {
            command += &format!(" --gitlab-api {}", self.remote.realm_origin());
        } else if !self.profile.has_catalog() {
            command.extend(repositories.iter().map(|name| format!(" --repository {name}")));
        }
        command
    }

    /// Runs a command whose last argument is the name of this case, such as `import verify`.
    pub(super) async fn run(&self, command: &str) -> String {
        self.cli.run(&format!("{command} {}", self.name)).await
    }

    pub(super) async fn send(&self, method: Method, path: &str) -> HttpResponse {
        let request = HttpRequest::new(method, format!("/v2/{}", self.local_name(path)));
        self.registry.send(request).await.expect("the node answers")
    }

    /// Pulls an image from the cluster, which must not mark it as stale.
    pub(super) async fn assert_serves(&self, repository: &str, reference: &str, image: &Image) {
        let pulled = self.registry.pull_image(&self.local_name(repository), reference, image).await;
        assert!(pulled.as_ref().is_ok_and(|pulled| !pulled.is_stale), "{repository} {reference}: {pulled:?}");
    }

    pub(super) async fn assert_same_tags(&self, repository: &str) {
        let local = self.registry.tags(&self.local_name(repository)).await.expect("a tag list");
        assert_eq!(local, self.remote.tags(&self.remote_name(repository)).await);
    }

    /// The digests that the cluster lists as referrers.
    pub(super) async fn referrers(&self, repository: &str, subject: &str) -> Vec<String> {
        let response = self.send(Method::GET, &format!("{repository}/referrers/{subject}")).await;
        assert_eq!(response.status, 200, "{response:?}");
        let index: Value = serde_json::from_slice(&response.body).expect("JSON");
        let entries = index["manifests"].as_array().expect("a list");
        entries.iter().filter_map(|entry| entry["digest"].as_str()).map(str::to_owned).collect()
    }
}
