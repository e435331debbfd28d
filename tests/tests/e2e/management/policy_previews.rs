//! Inheritance and previews: every front end says the same, and that is what happens.

use serde_json::{Value, json};
use tests::cluster::WAIT_TIMEOUT;
use tests::console::Visitor;
use tests::image::{Image, Manifest};
use tests::wait;

use crate::management::apply_file::report;
use crate::management::management_api::fixture::Fixture;

const SETUP: &[&str] = &[
    "team --retention last=1 --trash off --yes",
    "team/releases --retention last=100 --immutable-tags v* --trash 7d",
    "q/follows --quota 1GB",
    "q/own --immutable-tags rc*",
    "eu --placement paris --residency strict",
];

/// One change, as each front end spells it.
struct Case {
    prefix: &'static str,
    /// The options of `policy set`. Empty for a removal.
    options: &'static str,
    entry: Value,
    body: Value,
    form: (&'static str, &'static str),
    /// A part of each warning.
    expected: &'static [&'static str],
}

fn cases() -> [Case; 4] {
    [
        Case {
            prefix: "team/releases",
            options: "",
            entry: Value::Null,
            body: Value::Null,
            form: ("remove", ""),
            expected: &[
                "`v*` lose their protection",
                "trash is turned off",
                "immutable: team/releases:v1",
                "permanently delete 2 tags: team/releases:old, team/releases:v1",
            ],
        },
        Case {
            prefix: "team/releases",
            options: "--inherit retention",
            entry: json!({ "immutable_tags": ["v*"], "trash": "7d" }),
            body: json!({ "immutable_tags": ["v*"], "trash_ms": 604_800_000 }),
            form: ("edit", "retention="),
            expected: &["move 1 tag to the trash: team/releases:old"],
        },
        Case {
            prefix: "q",
            options: "--immutable-tags v*",
            entry: json!({ "immutable_tags": ["v*"] }),
            body: json!({ "immutable_tags": ["v*"] }),
            form: ("new", "immutable_tags=v*"),
            expected: &["do not follow the change: `q/own`"],
        },
        Case {
            prefix: "eu",
            options: "--inherit placement --residency off",
            entry: json!({ "residency": "off" }),
            body: json!({ "strict_residency": false }),
            form: ("edit", "placement=&residency=false"),
            expected: &["copied to every region", "strict residency ends"],
        },
    ]
}

async fn start() -> Fixture {
    let fixture = Fixture::start(1).await;
    for options in SETUP {
        fixture.cli.run(&format!("policy set {options}")).await;
    }
    for (number, tag) in [(1, "old"), (2, "v1"), (3, "new")] {
        assert!(push(&fixture, "team/releases", tag, number).await);
    }
    fixture
}

async fn push(fixture: &Fixture, repository: &str, tag: &str, number: u64) -> bool {
    fixture.cluster.at(0).put_manifest(repository, tag, &Manifest::padded_index(number, 100)).await.is_ok()
}

async fn preview(fixture: &Fixture, command: &str) -> Value {
    fixture.cli.json(&format!("{command} --dry-run")).await.expect("a preview").remove(0)
}

pub(super) fn lines(list: &Value) -> Vec<&str> {
    list.as_array().expect("a list").iter().filter_map(Value::as_str).collect()
}

/// The text of a page or message, without markup and case.
pub(super) fn plain(html: &str) -> String {
    let pieces = html.split('<').map(|piece| piece.split_once('>').map_or(piece, |(_, text)| text));
    pieces.collect::<String>().replace('`', "").to_lowercase()
}

#[tokio::test]
#[ignore = "runs by area"]
async fn every_front_end_gives_the_same_preview() {
    let fixture = start().await;
    let console = Visitor::new(&fixture.cluster, fixture.cluster.regions[0].login.as_ref().unwrap());
    let export = fixture.cli.json("apply --export").await.unwrap().remove(0);
    for Case { prefix, options, mut entry, body, form: (action, entered), expected } in cases() {
        let mut entries = export["policy"].as_array().unwrap().clone();
        entries.retain(|other| other["prefix"] != prefix);
        let (command, method) = if options.is_empty() {
            (format!("policy remove {prefix}"), "DELETE")
        } else {
            entry["prefix"] = prefix.into();
            entries.push(entry);
            (format!("policy set {prefix} {options}"), "PUT")
        };
        let cli = preview(&fixture, &command).await;
        let warnings = lines(&cli["warnings"]);
        assert_eq!(warnings.len(), expected.len(), "{cli}");
        assert!(cli["deletions"][0].is_object() || !cli["details"].to_string().contains("would be deleted"), "{cli}");
        assert!(warnings.iter().zip(expected).all(|(warning, part)| warning.contains(part)), "{cli}");
        let file = report(
            &fixture.cli,
            &json!({ "policy": entries, "grant": export["grant"] }).to_string(),
            "--prune --dry-run",
            0,
        )
        .await;
        assert_eq!([&file["warnings"], &file["preview"]["details"]], [&cli["warnings"], &cli["details"]]);
        let api = fixture.operator.call(200, &format!("{method} /policies/{prefix}?dry_run=true"), body).await;
        assert!(
            api["warnings"] == cli["warnings"] && lines(&api["details"]).ends_with(&lines(&cli["details"])),
            "{api}"
        );
        let page = plain(&console.preview(&format!("admin/policies/{action}?prefix={prefix}"), entered).await);
        assert!(warnings.iter().chain(&lines(&cli["details"])).all(|line| page.contains(&plain(line))), "{page}");
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn recursive_change_deletes_what_it_previewed_and_a_restore_warns() {
    let fixture = start().await;
    let command = "policy set team --retention last=2 --recursive";
    assert_eq!(lines(&preview(&fixture, command).await["details"])[3..], ["Delete team/releases:old"]);
    fixture.cli.run(&format!("{command} --yes")).await;
    fixture.cli.run("gc run").await;
    let restore = preview(&fixture, "trash restore team/releases --since 0").await;
    assert_eq!(restore["tag_names"], json!(["old"]));
    assert!(restore["summary"].to_string().contains("to the trash: team/releases:old"), "{restore}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn eviction_preview_includes_the_latest_pulls_of_every_region() {
    let fixture = Fixture::start(2).await;
    for (number, tag) in [(1, "first"), (2, "second"), (3, "third")] {
        let image = Image::new(number, &[10_000]);
        fixture.cluster.at(0).push_image_with_retries("ci/app", tag, &image, WAIT_TIMEOUT).await.unwrap();
    }
    for (region, tag) in [(0, "first"), (1, "second")] {
        fixture.cluster.at(region).manifest("ci/app", tag).await.unwrap();
    }
    let command = "policy set ci --retention size=25KB";
    assert_eq!(preview(&fixture, command).await["deletions"][0]["tag"], "third");
    fixture.cli.run(&format!("{command} --yes")).await;
    let remaining = wait::until("the eviction", WAIT_TIMEOUT, || async {
        let tags = fixture.cluster.at(0).tags("ci/app").await.unwrap();
        if tags.len() < 3 { Ok(tags) } else { Err(format!("{tags:?}")) }
    });
    assert_eq!(remaining.await, ["first", "second"]);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn policy_follows_its_parent_and_status_repairs_one_that_does_not() {
    let fixture = start().await;
    let mut edited = fixture.operator.get("/policies/q/follows").await;
    edited["quota"]["tags"] = 9.into();
    fixture.operator.call(200, "PUT /policies/q/follows", edited).await;
    fixture.cli.run("policy set q --immutable-tags v*").await;
    assert_eq!(fixture.cli.json("policy show q/follows/a").await.unwrap()[0]["sources"]["immutable_tags"], "q");
    let status = fixture.cli.run("status").await;
    let (_, repair) = status.lines().find_map(|line| line.split_once("unintended, run: cluster-cli ")).expect(&status);
    fixture.cli.run(&repair.replace('\'', "")).await;
    for repository in ["q/follows/a", "q/own/a"] {
        assert!(push(&fixture, repository, "v1", 1).await && !push(&fixture, repository, "v1", 2).await);
    }
    assert!(fixture.cli.try_run("policy set q --residency strict").await.unwrap_err().contains("--placement"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn placement_preview_respects_children_shared_blobs_and_outages() {
    let mut fixture = Fixture::start(2).await;
    fixture.cli.run("policy set r --placement paris,virginia").await;
    fixture.cli.run("policy set r/c --placement paris,virginia").await;
    for (repository, seed) in [("r/c/a", 1), ("r/x", 2), ("r/y", 2)] {
        let image = Image::new(seed, &[100]);
        fixture.cluster.at(0).push_image_with_retries(repository, "v1", &image, WAIT_TIMEOUT).await.unwrap();
    }
    let narrowed = preview(&fixture, "policy set r --placement paris").await;
    let [effect] = &narrowed["effects"].as_array().unwrap()[..] else { panic!("{narrowed}") };
    assert_eq!(effect["replicas"]["regions"][1]["drop_blobs"], 2, "{effect}");
    assert!(lines(&narrowed["warnings"])[0].ends_with("`r/c`"), "{narrowed}");
    fixture.cluster.kill(1);
    let change = fixture.operator.call(200, "PUT /policies/r?dry_run=true", json!({ "placement": ["virginia"] })).await;
    assert!(change["warnings"].to_string().contains("virginia is in the new placement but is unreachable"), "{change}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn changes_of_imports_and_caches_name_the_images_that_go() {
    let fixture = Fixture::start(1).await;
    let _source = fixture.add_remotes("x").await;
    fixture.cli.run("policy set imported --retention pushed=30d --yes").await;
    let removal = fixture.operator.call(200, "DELETE /imports/x?dry_run=true", Value::Null).await;
    assert!(removal["warnings"].to_string().contains("pulled: imported/app:v1"), "{removal}");
    assert_eq!(preview(&fixture, "import finish x").await["warnings"], removal["warnings"]);
    fixture.cli.run("upstream warm cache/app:v1").await;
    for command in ["upstream create x --replace --size 1B", "upstream remove x"] {
        let preview = preview(&fixture, command).await;
        assert!(preview["warnings"].to_string().contains("cache/app:v1"), "{preview}");
    }
    assert!(preview(&fixture, "upstream remove x").await["warnings"].to_string().contains("delete 1 manifest"));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn shorter_period_names_the_images_that_go_sooner() {
    let fixture = Fixture::start(1).await;
    let _source = fixture.add_remotes("x").await;
    fixture.cli.run("upstream warm cache/app:v1").await;
    fixture.cli.run("policy set ci --retention pushed=30d --yes").await;
    assert!(push(&fixture, "ci/app", "v1", 1).await);
    for (command, image) in
        [("policy set ci --retention pushed=", "ci/app:v1"), ("upstream create x --replace --unused ", "cache/app:v1")]
    {
        let shorter = preview(&fixture, &format!("{command}1d")).await;
        assert!(shorter["warnings"].to_string().contains(image), "{shorter}");
        assert_eq!(preview(&fixture, &format!("{command}60d")).await["warnings"], json!([]));
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn recursive_restore_previews_its_combined_result() {
    let fixture = Fixture::start(1).await;
    fixture.cli.run("policy set t --retention size=25KB --trash 7d --yes").await;
    for (seed, repository) in [(1, "t/live"), (2, "t/a"), (3, "t/b")] {
        let image = Image::new(seed, &[10_000]);
        fixture.cluster.at(0).push_image_with_retries(repository, "v1", &image, WAIT_TIMEOUT).await.unwrap();
        if seed > 1 {
            fixture.cli.run(&format!("repo delete {repository} --yes")).await;
        }
    }
    let command = "trash restore t --recursive --since 0 --dry-run";
    let warnings = fixture.cli.run(command).await;
    assert!(warnings.contains("to the trash: t/live:v1"), "{warnings}");
    fixture.cli.run("policy set t --quota tags=2").await;
    let warnings = fixture.cli.run(command).await;
    assert!(warnings.contains("t/b would still be in the trash"), "{warnings}");
}

#[tokio::test]
async fn deleting_a_last_tag_names_the_image_that_retention_then_deletes() {
    let fixture = Fixture::start(1).await;
    fixture.cli.run("policy set ci --retention untagged=1d --yes").await;
    assert!(push(&fixture, "ci/app", "v1", 1).await);
    let deletion = preview(&fixture, "tags delete ci/app v1").await;
    assert!(deletion["summary"].to_string().contains("move 1 manifest to the trash later"), "{deletion}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn keeping_cached_images_names_the_quota_that_they_use_up() {
    let fixture = Fixture::start(1).await;
    let _source = fixture.add_remotes("x").await;
    fixture.cli.run("upstream warm cache/app:v1").await;
    for (tags, count) in [(3, 0), (2, 1)] {
        fixture.operator.call(200, "PUT /policies/_", json!({ "quota": { "tags": tags } })).await;
        let removal = preview(&fixture, "upstream remove x --keep-images").await;
        assert_eq!(lines(&removal["warnings"]).len(), count, "{removal}");
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn import_that_starts_to_prune_names_the_tags_that_go() {
    let fixture = Fixture::start(1).await;
    let source = fixture.add_remotes("x").await;
    source.push_image("app", "v2", &Image::new(2, &[100])).await;
    source.delete_tag("app", "v1").await;
    let change = fixture.cli.json("import start x --replace --prefix imported --prune --yes").await.unwrap().remove(0);
    assert!(change["warnings"].to_string().contains("deletes imported/app:v1"), "{change}");
}
