//! Executes the recipes in docs/operating/migration.md. Only their addresses and paths are replaced.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use tests::binaries::binaries;
use tests::cluster::WAIT_TIMEOUT;
use tests::environment::isolate;
use tests::image::{Blob, Image};
use tests::source_registry::SourceRegistry;
use tests::source_registry::profile::{Profile, Project};
use tests::source_registry::profiles::{
    ACR, ARTIFACTORY, DISTRIBUTION, DOCKER_HUB, ECR, ECR_PUBLIC, GHCR, GITLAB, GOOGLE, HARBOR, QUAY,
};

use super::case::{Case, PASSWORD};

const PAGE: &str = include_str!("../../../../../docs/operating/migration.md");
/// Stands for the block before the first heading.
const OVERVIEW: &str = "";
const STORAGE: &str = "/var/lib/registry";

struct Recipe {
    heading: &'static str,
    products: &'static [Profile],
    /// Has the repositories `api` and `web`. Recipes for the same product need different projects.
    project: &'static str,
}

const RECIPES: &[Recipe] = &[
    Recipe { heading: OVERVIEW, products: &[DISTRIBUTION, HARBOR, QUAY], project: "overview" },
    Recipe { heading: "Harbor", products: &[HARBOR], project: "acme" },
    Recipe { heading: "Quay", products: &[QUAY], project: "acme" },
    Recipe { heading: "GitLab", products: &[GITLAB], project: "acme" },
    Recipe { heading: "Docker Hub and GHCR", products: &[DOCKER_HUB, GHCR, ECR_PUBLIC], project: "acme" },
    Recipe { heading: "ECR, ACR and Google", products: &[ECR, ACR, GOOGLE], project: "acme" },
    Recipe { heading: "Artifactory", products: &[ARTIFACTORY], project: "acme" },
    Recipe { heading: "distribution", products: &[DISTRIBUTION], project: "acme" },
    Recipe { heading: "Untagged images", products: &[HARBOR], project: "legacy" },
];

/// Each heading of the section that has the recipes, with the commands below it.
fn printed_recipes() -> Vec<(&'static str, String)> {
    let commands = |text: &str| text.split("```").filter_map(|block| block.strip_prefix("sh\n")).collect::<String>();
    let mut sections = PAGE.split("\n## ");
    let mut recipes = vec![(OVERVIEW, commands(sections.next().expect("the page has text")))];
    let section = sections.find(|section| section.contains("\n### Harbor\n")).expect("the page has recipes");
    for part in section.split("\n### ").skip(1) {
        let (heading, text) = part.split_once('\n').expect("text follows the heading");
        recipes.push((heading, commands(text)));
    }
    recipes
}

#[test]
fn every_recipe_has_a_case() {
    let printed = Vec::from_iter(printed_recipes().into_iter().map(|(heading, _)| heading));
    assert_eq!(printed, Vec::from_iter(RECIPES.iter().map(|recipe| recipe.heading)));
}

pub(super) async fn work_as_printed(case: Case) {
    let printed = printed_recipes();
    let mut count = 0;
    for recipe in RECIPES.iter().filter(|recipe| recipe.products.iter().any(|it| it.name == case.profile.name)) {
        let (_, script) = printed.iter().find(|(heading, _)| *heading == recipe.heading).expect(recipe.heading);
        count += 1;
        follow(&case, script, recipe.project, count * 10).await;
        case.cli.run("import cancel old").await;
    }
    assert_ne!(count, 0, "no recipe covers {}", case.profile.name);
}

/// Runs a recipe against a new mock, and checks the result. It uses four seeds, from `seed` upwards.
async fn follow(case: &Case, script: &str, project: &str, seed: u64) {
    let user = script.split_whitespace().skip_while(|word| *word != "--username").nth(1).expect("the recipe logs in");
    let source = SourceRegistry::imitating(case.profile, &format!("{user}:{PASSWORD}")).await;
    source.set_project(project, Project::Ordinary);
    let [api, web, pinned, outdated] = [0, 1, 2, 3].map(|offset| case.image(seed + offset));
    let repositories = [(format!("{project}/api"), &api), (format!("{project}/web"), &web)];
    for (repository, image) in &repositories {
        source.push_image(&case.remote_name(repository), "latest", image).await;
    }
    let storage = case.directory.join(project);
    let reads_storage = script.contains(STORAGE);
    if reads_storage {
        write_storage(&storage, &repositories[0].0, &pinned, "deleted");
        write_storage(&storage, &repositories[0].0, &outdated, "latest");
    }

    run_shell(case, &substitute(script, &source).replace(STORAGE, &storage.to_string_lossy())).await;

    // A namespace in the URL is not part of the imported names.
    let namespace = case.profile.namespace;
    let prefix = if script.contains(namespace.trim_end_matches('/')) { "" } else { namespace };
    for (repository, image) in &repositories {
        let name = format!("{prefix}{repository}");
        assert_eq!(case.registry.tags(&name).await.expect(script), ["latest"], "{script}");
        case.registry.pull_image(&name, "latest", image).await.expect(script);
    }
    if reads_storage {
        case.registry.pull_image(&repositories[0].0, &pinned.manifest.digest, &pinned).await.expect(script);
    }
}

/// Replaces the host of each URL with the mock's, and permits the mock's addresses as the page describes.
fn substitute(script: &str, source: &SourceRegistry) -> String {
    let mut lines = Vec::new();
    for line in script.lines() {
        let mut words: Vec<String> = Vec::new();
        for word in line.split(' ') {
            let Some((_, address)) = word.split_once("://") else {
                words.push(word.to_owned());
                continue;
            };
            let path = address.find('/').map_or("", |start| &address[start..]);
            let replacement = match words.last().map(String::as_str) {
                Some("--from") => format!("{}{path} {}", source.url(), source.allow_flags()),
                Some("--source-url") => format!("{}{path}", source.url()),
                Some("--gitlab-api") => format!("{}{path}", source.realm_origin()),
                _ => panic!("{word} is not mapped to loopback: {line}"),
            };
            words.push(replacement);
        }
        lines.push(words.join(" "));
    }
    lines.join("\n")
}

/// Standard input has the password.
async fn run_shell(case: &Case, script: &str) {
    let mut shell = Command::new("/bin/sh");
    isolate(&mut shell).args(["-ec", script]).current_dir(&case.directory);
    shell.env("PATH", binaries().cli.parent().expect("a directory"));
    shell.env("LONGSHORE_HOME", case.directory.join("home")).env("LONGSHORE_ENDPOINTS", &case.cli.0);
    shell.stdin(File::open(case.password_file(PASSWORD)).expect("the file exists"));
    let output = tokio::process::Command::from(shell).kill_on_drop(true).output();
    let output = tokio::time::timeout(WAIT_TIMEOUT, output).await.expect(script).expect("the shell runs");
    let [out, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    assert!(output.status.success(), "{script}\n{out}{errors}");
}

/// Adds a tagged image to a directory in the storage format of distribution, which Harbor also uses.
fn write_storage(root: &Path, repository: &str, image: &Image, tag: &str) {
    let write = |path: String, content: &[u8]| {
        let file = root.join("docker/registry/v2").join(path);
        fs::create_dir_all(file.parent().expect("a parent")).expect("the test directory is writable");
        fs::write(file, content).expect("the test directory is writable");
    };
    let store = |links: &str, digest: &str, content: &[u8]| {
        let hex = digest.trim_start_matches("sha256:");
        write(format!("blobs/sha256/{}/{hex}/data", &hex[..2]), content);
        write(format!("repositories/{repository}/{links}/sha256/{hex}/link"), digest.as_bytes());
    };
    for blob in &image.blobs {
        let content = match blob {
            Blob::Generated(content) => content.bytes(),
            Blob::Literal(bytes) => bytes.clone(),
        };
        store("_layers", &blob.digest(), &content);
    }
    store("_manifests/revisions", &image.manifest.digest, &image.manifest.body);
    write(format!("repositories/{repository}/_manifests/tags/{tag}/current/link"), image.manifest.digest.as_bytes());
}
