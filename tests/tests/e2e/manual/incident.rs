//! Executes the page about an incident, on a registry whose cache has delivered a poisoned base image.

use http::{Method, StatusCode};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options};
use tests::content::Content;
use tests::image::Image;
use tests::operator::Operator;
use tests::source_registry::SourceRegistry;

const PAGE: &str = include_str!("../../../../docs/operating/incident.md");

/// The arguments of each command in a part of the page.
fn commands(text: &'static str) -> Vec<&'static str> {
    let blocks = text.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.flat_map(str::lines).map(|line| line.strip_prefix("cluster-cli ").expect(line)).collect()
}

fn section(heading: &str) -> &'static str {
    PAGE.split("\n## ").find(|section| section.starts_with(heading)).expect(heading)
}

/// Runs the commands of a section, and checks that the last one prints the columns that the page shows.
async fn follow(cli: &Operator, heading: &str) -> Vec<String> {
    let mut outputs = Vec::new();
    for command in commands(section(heading)) {
        outputs.push(cli.run(command).await);
    }
    if let Some((_, shown)) = section(heading).split_once("```text\n") {
        let [shown, printed] = [shown, outputs.last().expect("a command")]
            .map(|text| Vec::from_iter(text.lines().next().unwrap_or_default().split_whitespace()));
        assert_eq!(printed, shown, "{heading}");
    }
    outputs
}

fn row<'a>(table: &'a str, image: &Image) -> &'a str {
    table.lines().find(|line| line.contains(&image.manifest.digest[..19])).unwrap_or_else(|| panic!("{table}"))
}

async fn report(cluster: &Cluster, cli: &Operator, running: &Image) {
    let file = cluster.directory().join("running");
    std::fs::write(&file, format!("payments/api:prod@{}\n", running.manifest.digest)).unwrap();
    cli.run(&format!("deployed report prod-eu -f {}", file.display())).await;
}

#[test]
fn incident_takes_at_most_six_commands() {
    assert!((1..=6).contains(&commands(PAGE).len()), "{:#?}", commands(PAGE));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn incident_page_finds_traces_stops_repairs_and_proves() {
    let cluster = Cluster::start(2, Options { login: true, ..Options::default() }).await;
    let cli = Operator(cluster.regions[0].endpoint());
    let [system, backdoor, old_code, new_code] = [1, 2, 3, 4].map(|seed| Content::new(seed, 2000));
    let base = Image::from_layers(1, &[system.clone(), backdoor.clone()]);
    let clean = Image::from_layers(2, &[system.clone(), old_code]);
    let poisoned = Image::from_layers(3, &[system, backdoor, new_code]);
    let upstream = SourceRegistry::in_memory().await;
    upstream.push_image("library/base", "3", &base).await;
    cli.run(&format!("upstream create hub --url {} {}", upstream.url(), upstream.allow_flags())).await;
    cluster.at(0).pull_image("hub/library/base", "3", &base).await.unwrap();
    for image in [&clean, &poisoned] {
        cluster.at(0).push_image("payments/api", "prod", image).await.unwrap();
    }
    cluster.at(1).pull_image("payments/api", "prod", &poisoned).await.unwrap();
    report(&cluster, &cli, &poisoned).await;

    let found = follow(&cli, "Find").await.remove(0);
    assert!(row(&found, &poisoned).contains("prod-eu") && row(&found, &base).ends_with("not blocked"), "{found}");
    assert!(!found.contains(&clean.manifest.digest), "{found}");

    let traced = follow(&cli, "Trace").await;
    for (table, image, region) in [(&traced[0], &base, "paris"), (&traced[1], &poisoned, "virginia")] {
        assert!(["tests", "127.0.0.1", region].iter().all(|part| row(table, image).contains(part)), "{table}");
    }

    let block = commands(section("Stop"))[0];
    assert_eq!(cli.exit_code_and_errors(block).await.0, Some(2), "a script needs --yes");
    cli.run(&format!("{block} --yes")).await;
    for path in ["hub/library/base/manifests/3", "payments/api/manifests/prod"] {
        let pull = HttpRequest::new(Method::GET, format!("/v2/{path}"));
        assert!(cluster.at(1).expect(pull, StatusCode::FORBIDDEN).await.expect(path).text().contains("incident-42"));
    }
    assert_marked(&cli, &poisoned).await;

    follow(&cli, "Repair").await;
    cluster.at(1).pull_image("payments/api", "prod", &clean).await.unwrap();
    report(&cluster, &cli, &clean).await;

    let proof = follow(&cli, "Prove").await.remove(0);
    assert!(proof.lines().skip(1).all(|line| line.ends_with("  blocked")), "{proof}");
    assert!(row(&proof, &poisoned).contains("formerly prod-eu"), "{proof}");
    assert_digest_stays_usable(&cli, &clean).await;
    cluster.finish().await;
}

/// The CLI marks the image wherever it lists it, and takes back the short digest that it prints.
async fn assert_marked(cli: &Operator, image: &Image) {
    let short = &image.manifest.digest[..19];
    assert!(row(&cli.run("tags list payments/api").await, image).ends_with("blocked, deployed at prod-eu"));
    for command in ["tags history payments/api:prod", &format!("search {short}"), "deployed list prod-eu"] {
        let table = cli.run(command).await;
        assert!(row(&table, image).ends_with("  blocked"), "{table}");
    }
    for name in [format!("payments/api@{short}"), format!("{short}…"), image.manifest.digest.clone()] {
        let page = cli.run(&format!("image status {name}")).await;
        assert_eq!(page.lines().nth(2), Some("  Blocked: incident-42"), "{page}");
    }
    assert_eq!(cli.run(&format!("image show {short}")).await.lines().nth(2), Some("  Blocked: incident-42"));
    assert!(cli.run(&format!("pulls {short}")).await.contains("virginia"));
    assert!(cli.try_run("image show payments/api@sha256:00000000").await.unwrap_err().contains("no digest"));
}

/// A digest by itself selects no repository among several, and `pulls` prints all of it once the image is gone.
async fn assert_digest_stays_usable(cli: &Operator, image: &Image) {
    let digest = &image.manifest.digest;
    let short = &digest[..19];
    cli.run(&format!("tags copy {short} staging/api:v1")).await;
    let refusal = cli.try_run(&format!("image delete {short} --yes")).await.unwrap_err();
    assert!(["payments", "staging"].iter().all(|team| refusal.contains(&format!("{team}/api@{short}"))), "{refusal}");
    assert!(!cli.run("pulls payments").await.contains(digest));
    cli.run(&format!("image delete payments/api@{short} --force --yes")).await;
    assert!(cli.run("pulls payments").await.contains(digest));
}
