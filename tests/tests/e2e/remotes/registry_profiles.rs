//! One table of cache, import, cut-over and mirror cases, run against a mock of each registry product.

mod cache;
mod case;
mod cutover;
mod import;
mod mirror;
mod recipes;

use futures_util::future::LocalBoxFuture;
use serde_json::json;
use tests::cluster::{Cluster, Options};
use tests::source_registry::profile::{Profile, ReferrersRoute, VendorApi};
use tests::source_registry::profiles;

use self::case::Case;

fn table(profile: &Profile) -> Vec<Row> {
    let is_harbor = profile.vendor_api == Some(VendorApi::Harbor);
    let can_push = profile.has_accounts;
    vec![
        // First, because the recipes verify the whole cluster.
        Row::new(recipes::work_as_printed),
        Row::new(cache::serves_images_and_lists),
        Row::new(cache::serves_images_and_lists).with_referrers(ReferrersRoute::WebPage),
        // Harbor before 2.8: goharbor/harbor#18305.
        Row::new(cache::serves_images_and_lists).with_referrers(ReferrersRoute::Unauthorized),
        Row::new(cache::denied_repository_does_not_affect_others),
        Row::new(cache::short_rate_limit_fails_no_pull),
        Row::new(cache::wrong_password_is_refused).only_if(profile.has_accounts),
        Row::new(import::plans_copies_and_verifies),
        Row::new(import::plans_copies_and_verifies).with_referrers(ReferrersRoute::WebPage),
        Row::new(import::plans_copies_and_verifies).with_referrers(ReferrersRoute::Unauthorized).only_if(is_harbor),
        Row::new(import::without_a_catalog_is_refused).only_if(!profile.has_catalog()),
        Row::new(import::short_rate_limit_does_not_restart_a_listing),
        Row::new(import::skips_proxy_cache_projects).only_if(is_harbor),
        Row::new(import::lists_images_that_a_pull_policy_blocks).only_if(is_harbor),
        Row::new(cutover::new_repositories_leave_the_others_current),
        Row::new(mirror::sends_images_and_referrers).only_if(can_push),
        Row::new(mirror::deletes_or_leaves_the_image_intact).only_if(can_push),
        Row::new(mirror::uploads_in_chunks_after_413).only_if(can_push),
        Row::new(mirror::moves_tags_that_a_pull_policy_blocks).only_if(is_harbor),
    ]
}

struct Row {
    name: &'static str,
    run: Box<dyn Fn(Case) -> LocalBoxFuture<'static, ()>>,
    applies: bool,
    /// Replaces that of the profile.
    referrers: Option<ReferrersRoute>,
}

impl Row {
    fn new<F: Future<Output = ()> + 'static>(run: impl Fn(Case) -> F + 'static) -> Row {
        let name = std::any::type_name_of_val(&run);
        let boxed = move |case: Case| -> LocalBoxFuture<'static, ()> { Box::pin(run(case)) };
        Row { name, run: Box::new(boxed), applies: true, referrers: None }
    }

    fn only_if(self, applies: bool) -> Row {
        Row { applies, ..self }
    }

    fn with_referrers(self, route: ReferrersRoute) -> Row {
        Row { referrers: Some(route), ..self }
    }
}

/// The cases share one cluster. Each has its own prefix there, and its own mock.
async fn run_table(profile: Profile) {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        settings: vec![("import.directories", json!([scratch.path()]).to_string())],
        allowed: vec!["upstream_failed", "upstream_blob_failed", "import_failed", "mirror_stalled"],
        ..Options::default()
    };
    let cluster = Cluster::start(1, options).await;
    for (number, row) in (1..).zip(table(&profile)).filter(|(_, row)| row.applies) {
        let referrers = row.referrers.unwrap_or(profile.referrers);
        println!("case {number}: {} (referrers: {referrers:?})", row.name);
        let case = Case::new(&cluster, scratch.path(), Profile { referrers, ..profile }, number).await;
        (row.run)(case).await;
    }
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn works_with_distribution() {
    run_table(profiles::DISTRIBUTION).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn works_with_docker_hub() {
    run_table(profiles::DOCKER_HUB).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn works_with_harbor() {
    run_table(profiles::HARBOR).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn works_with_quay() {
    run_table(profiles::QUAY).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn works_with_gitlab() {
    run_table(profiles::GITLAB).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn works_with_ghcr() {
    run_table(profiles::GHCR).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn works_with_ecr() {
    run_table(profiles::ECR).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn works_with_ecr_public() {
    run_table(profiles::ECR_PUBLIC).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn works_with_acr() {
    run_table(profiles::ACR).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn works_with_google() {
    run_table(profiles::GOOGLE).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn works_with_artifactory() {
    run_table(profiles::ARTIFACTORY).await;
}
