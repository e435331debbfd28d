//! Several exports of one cluster: damaged bases, imports out of order, and restores with blocked images.

use std::fs;

use tests::cluster::Options;
use tests::image::Image;

use super::fixture::{Site, blob_path, layer, read_files};
use crate::regions::deletion_guard::{back_up, run_offline};

fn image(seed: u64) -> Image {
    Image::new(seed, &[3_000])
}

#[tokio::test]
#[ignore = "runs by area"]
async fn incremental_export_includes_what_its_base_has_lost() {
    let site = Site::start().await;
    for seed in 1..=3 {
        site.push("team/app", &format!("v{seed}"), &image(seed)).await;
    }
    let [full, first, second, third] = ["full", "first", "second", "third"].map(|name| site.path(name));
    let [missing, corrupt, intact] = [1, 2, 3].map(|seed| blob_path(&layer(&image(seed))));
    site.export(&format!("team --output {full}")).await;
    assert_eq!(site.export(&format!("team --output {first} --since {full}")).await["unchecked_blobs"], 0);
    fs::remove_file(format!("{full}/{missing}")).unwrap();
    fs::write(format!("{full}/{corrupt}"), [0; 3_000]).unwrap();
    site.export(&format!("team --output {second} --since {first} --since {full}")).await;
    let files = read_files(&second);
    assert_eq!([missing, corrupt, intact].map(|path| files.contains_key(&path)), [true, true, false]);
    assert_eq!(site.export(&format!("team --output {third} --since {second}")).await["unchecked_blobs"], 4);
    let listed = format!("export team --output {} --since {full}/longshore-inventory.txt", site.path("fourth"));
    let printed = site.cli.run(&listed).await;
    assert!(printed.contains("not checked: 6") && !printed.contains("verified"), "{printed}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn older_export_moves_no_tag_back_unless_it_overwrites() {
    let (source, target) = tokio::join!(Site::start(), Site::start());
    let [older, newer] = ["older", "newer"].map(|name| target.path(name));
    source.push("team/app", "prod", &image(1)).await;
    source.push("team/app", "leak", &image(2)).await;
    source.export(&format!("team --output {older}")).await;
    source.push("team/app", "prod", &image(3)).await;
    source.cli.run("image delete team/app:leak --yes").await;
    source.export(&format!("team --output {newer}")).await;

    target.import("older", &older).await;
    target.import("newer", &format!("{newer} --prune --prune-max 100 --yes")).await;
    target.cli.run("import finish newer --yes").await;
    target.cli.run("import finish older --yes").await;
    target.assert_serves("team/app", "prod", &image(3)).await;
    target.assert_lacks("team/app/manifests/leak").await;

    let refusal = target.cli.refusal(&format!("import start newer --from {older}")).await;
    assert!(refusal.contains("newer export"), "{refusal}");
    assert!(target.import_problems("late", &older).await.contains("newer export"));
    target.cli.run("import finish late --yes").await;
    target.assert_serves("team/app", "prod", &image(3)).await;
    target.assert_lacks("team/app/manifests/leak").await;
    target.assert_lacks(&format!("team/app/manifests/{}", image(2).manifest.digest)).await;
    target.cli.run("import cancel newer --yes").await;
    assert!(target.import_problems("forgetful", &older).await.contains("a later push"));
    target.cli.run("import finish forgetful --yes").await;
    target.assert_serves("team/app", "prod", &image(3)).await;
    target.import("back", &format!("{older} --overwrite --yes")).await;
    target.assert_serves("team/app", "prod", &image(1)).await;
}

async fn lose_and_restore(site: &mut Site, backup: &str) {
    site.cluster.destroy(0);
    run_offline(&site.cluster.regions[0], &["restore", backup, "--region", "paris"]);
    site.cluster.restart(0);
    site.cluster.await_pushable(&site.cluster.regions[0]).await;
    site.cli.0 = format!("unix:{}", site.cluster.regions[0].data().join("admin.sock").display());
}

/// Blocks `team/app:bad`, loses everything, and returns the output of the import from an export of `prefix`.
async fn restore_with_blocked_image(prefix: &str, is_export_newer: bool) -> (Site, String) {
    let mut site = Site::start_with(Options { allowed: vec![tests::logs::ANY_CODE], ..Options::default() }).await;
    site.push("team/app", "good", &image(1)).await;
    site.push("team/app", "bad", &image(2)).await;
    site.cli.run("block create team/app:bad --reason poisoned").await;
    let earlier = back_up(&site.cluster, "earlier").await;
    site.push("team/app", "later", &image(3)).await;
    let export = site.path("export");
    site.export(&format!("{prefix} --output {export}")).await;
    assert!(!read_files(&export).contains_key(&blob_path(&image(2).manifest.digest)));
    let backup = if is_export_newer { earlier } else { back_up(&site.cluster, "later").await };
    lose_and_restore(&mut site, &backup).await;
    let printed = site.cli.run(&format!("import start restore --restore --from {export} --wait")).await;
    (site, printed)
}

#[tokio::test]
#[ignore = "runs by area"]
async fn blocked_image_is_restored_and_stays_blocked() {
    for is_export_newer in [false, true] {
        let (site, _) = restore_with_blocked_image("/", is_export_newer).await;
        site.cli.run("import finish restore --yes").await;
        site.cli.run("verify").await;
        site.assert_serves("team/app", "later", &image(3)).await;
        site.registry.manifest("team/app", "bad").await.expect_err("it is blocked");
        site.cli.run(&format!("block remove {} --yes", image(2).manifest.digest)).await;
        site.assert_serves("team/app", "bad", &image(2)).await;
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn restore_says_how_to_drop_a_blocked_image_without_layers() {
    let (site, printed) = restore_with_blocked_image("team", false).await;
    let advice = printed.split('`').find_map(|part| part.strip_prefix("cluster-cli image delete")).expect(&printed);
    site.cli.run(&format!("image delete{advice} --yes")).await;
    site.cli.run("import finish restore --yes").await;
    site.cli.run("verify").await;
    site.assert_serves("team/app", "good", &image(1)).await;
    assert!(site.cli.run("block list").await.contains("poisoned"));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn restore_names_the_blocks_that_the_backup_lacks() {
    let mut site = Site::start_with(Options { allowed: vec![tests::logs::ANY_CODE], ..Options::default() }).await;
    site.push("team/app", "good", &image(1)).await;
    site.push("team/app", "bad", &image(2)).await;
    let backup = back_up(&site.cluster, "backup").await;
    site.cli.run("block create team/app:bad --reason poisoned").await;
    let export = site.path("export");
    site.export(&format!("/ --output {export}")).await;
    lose_and_restore(&mut site, &backup).await;
    let plan = site.cli.run(&format!("import start restore --restore --from {export} --dry-run --json")).await;
    assert!(plan.contains(&format!("team/app@{} was blocked", image(2).manifest.digest)), "{plan}");
}
