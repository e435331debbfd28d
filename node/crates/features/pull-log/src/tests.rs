//! Tests of the log on a real directory.

use std::fs;
use std::path::Path;

use domain::{Boot, Digest, Revision};
use runtime::Tasks;

use crate::frame::Batch;
use crate::search::search;
use crate::store::Store;
use crate::{Found, Image, Position, Pull, PullLog, Query, Settings};

const DAY_MS: u64 = 86_400_000;

fn settings(root: &Path) -> Settings {
    Settings {
        directory: root.join("pulls"),
        keep_ms: Some(30 * DAY_MS),
        bytes_max: 1 << 30,
        cluster: "a".to_owned(),
        is_new_node: true,
        previous_boot: Boot(0),
    }
}

fn pull() -> Pull<&'static str> {
    Pull {
        repository: "team/api",
        tag: "v1",
        digest: Digest::Sha256([1; 32]),
        account: "ada",
        address: Some([192, 0, 2, 1].into()),
        is_proxy: false,
        is_download: true,
        revision: Revision(7),
    }
}

fn everything() -> Query {
    Query { prefixes: vec![String::new()], limit: 10_000, ..Query::default() }
}

fn write(store: &mut Store, at_ms: u64, pull: &Pull<&str>) {
    let mut batch = Batch::default();
    batch.push(Position { at_ms, number: 0 }, pull);
    store.append(&batch).unwrap();
    store.maintain(at_ms).unwrap();
}

fn store_with(settings: Settings, times: impl IntoIterator<Item = u64>) -> Store {
    let mut store = Store::open(settings, 0).unwrap();
    times.into_iter().for_each(|at_ms| write(&mut store, at_ms, &pull()));
    store
}

fn find(store: &Store, query: &Query) -> Found {
    search(store.snapshot().unwrap(), query, || false)
}

fn times(found: &Found) -> Vec<u64> {
    found.pulls.iter().map(|(position, _)| position.at_ms).collect()
}

#[test]
fn encoding_never_changes() {
    let position = Position { at_ms: 0x0102, number: 3 };
    let mut bytes = Vec::new();
    pull().encode(position, &mut bytes);
    let head = b"\x02\x01\0\0\0\0\0\0\x03\0\x07\0\0\0\0\0\0\0\x01\x08\0team/api\x02\0v1\x20\0";
    assert_eq!(bytes, [&head[..], &[1; 32], b"\x03\0ada\x04\0\xc0\0\x02\x01"].concat());
    let address = Some("2001:db8::1".parse().unwrap());
    let other = Pull { digest: Digest::Sha512([2; 64]), address, is_proxy: true, is_download: false, ..pull() };
    other.encode(position, &mut bytes);
    let mut input = &bytes[..];
    assert_eq!([(); 3].map(|()| Pull::decode(&mut input)), [Some((position, pull())), Some((position, other)), None]);
}

#[test]
fn query_selects_by_prefix_image_account_and_time() {
    let root = tempfile::tempdir().unwrap();
    let mut store = store_with(settings(root.path()), [1]);
    let other = Digest::Sha256([2; 32]);
    write(&mut store, 2, &Pull { repository: "team2/api", account: "", ..pull() });
    write(&mut store, 3, &Pull { digest: other, ..pull() });
    write(&mut store, 4, &Pull { digest: other, tag: "", ..pull() });
    let by_tag = Image { tag: Some(("team/api".to_owned(), "v1".to_owned())), ..Image::default() };
    let by_digest = Image { digests: [pull().digest].into(), tag: None };
    for (query, expected) in [
        (Query { prefixes: vec!["team".to_owned()], ..everything() }, vec![4, 3, 1]),
        (Query { prefixes: Vec::new(), ..everything() }, vec![]),
        (Query { image: Some(by_tag), ..everything() }, vec![3, 1]),
        (Query { image: Some(by_digest), ..everything() }, vec![2, 1]),
        (Query { account: Some("ada".to_owned()), since_ms: 2, ..everything() }, vec![4, 3]),
    ] {
        assert_eq!(times(&find(&store, &query)), expected, "{query:?}");
    }
}

#[test]
fn pages_list_every_pull_once_although_the_clock_went_back() {
    let root = tempfile::tempdir().unwrap();
    let written = Vec::from_iter((0..40).map(|step| step * DAY_MS / 2).chain((0..20).map(|step| step * DAY_MS + 1)));
    let store = store_with(settings(root.path()), written.clone());
    let mut expected = written;
    expected.sort_unstable_by(|a, b| b.cmp(a));
    for is_time_up in [false, true] {
        let mut query = Query { limit: 7, ..everything() };
        let mut listed = Vec::new();
        for _ in 0..100 {
            let found = search(store.snapshot().unwrap(), &query, || is_time_up);
            listed.extend(times(&found));
            query.before = found.next;
            if found.next.is_none() {
                break;
            }
        }
        assert_eq!((listed, query.before), (expected.clone(), None));
    }
}

#[test]
fn old_pulls_are_deleted_but_none_within_the_period() {
    let root = tempfile::tempdir().unwrap();
    let found = find(&store_with(settings(root.path()), (1..=40).map(|day| day * DAY_MS)), &everything());
    let oldest_ms = *times(&found).last().unwrap();
    assert!((9 * DAY_MS..=10 * DAY_MS).contains(&oldest_ms), "{oldest_ms}");
    assert!((8 * DAY_MS..=oldest_ms).contains(&found.complete_since_ms), "{found:?}");
}

#[test]
fn budget_drops_the_oldest_pulls_and_says_so_after_a_restart() {
    let root = tempfile::tempdir().unwrap();
    let settings = Settings { bytes_max: 12_000, ..settings(root.path()) };
    drop(store_with(settings.clone(), 1..=200));
    let files = fs::read_dir(&settings.directory).unwrap().map(Result::unwrap);
    let segments = files.filter(|file| file.file_name() != "coverage.json");
    assert!(segments.map(|file| file.metadata().unwrap().len()).sum::<u64>() <= settings.bytes_max);
    let found = find(&Store::open(settings, 300).unwrap(), &everything());
    assert!((2..150).contains(&found.complete_since_ms), "{}", found.complete_since_ms);
    assert_eq!(times(&found), Vec::from_iter((found.complete_since_ms..=200).rev()));
}

#[test]
fn torn_write_is_reported_and_later_pulls_are_found() {
    let root = tempfile::tempdir().unwrap();
    drop(store_with(settings(root.path()), [1, 2]));
    let path = root.path().join("pulls/current");
    let bytes = fs::read(&path).unwrap();
    fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
    let mut store = Store::open(settings(root.path()), 5).unwrap();
    write(&mut store, 6, &pull());
    let found = find(&Store::open(settings(root.path()), 9).unwrap(), &everything());
    assert_eq!((times(&found), found.complete_since_ms), (vec![6, 1], 5));
}

#[test]
fn corrupt_segment_is_reported() {
    let root = tempfile::tempdir().unwrap();
    let store = store_with(settings(root.path()), [1, 2 * DAY_MS, 2 * DAY_MS + 1]);
    let path = store.snapshot().unwrap().segments[0].path.clone();
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&path, bytes).unwrap();
    let found = find(&store, &everything());
    assert_eq!((times(&found), found.complete_since_ms), (vec![2 * DAY_MS + 1, 1], 2 * DAY_MS + 1));
}

#[test]
fn node_that_has_served_without_a_log_is_complete_only_from_its_start() {
    let root = tempfile::tempdir().unwrap();
    let store = Store::open(Settings { is_new_node: false, ..settings(root.path()) }, 50).unwrap();
    assert_eq!(find(&store, &everything()).complete_since_ms, 50);
}

#[test]
fn file_that_was_deleted_while_the_node_was_stopped_is_reported() {
    for name in ["1-172800000-0", "current", "coverage.json"] {
        let root = tempfile::tempdir().unwrap();
        drop(store_with(settings(root.path()), [1, 2 * DAY_MS, 2 * DAY_MS + 1]));
        let settings = Settings { is_new_node: false, ..settings(root.path()) };
        let complete_since_ms = |started_ms| {
            let mut store = Store::open(settings.clone(), started_ms).unwrap();
            store.maintain(2 * DAY_MS + 2).unwrap();
            find(&store, &everything()).complete_since_ms
        };
        assert_eq!(complete_since_ms(3 * DAY_MS), 0);
        fs::remove_file(settings.directory.join(name)).unwrap();
        assert_eq!([4 * DAY_MS, 5 * DAY_MS].map(complete_since_ms), [4 * DAY_MS; 2], "{name}");
    }
}

/// Without its task, a log touches the files only when it is asked to.
fn start_without_task(settings: Settings) -> PullLog {
    let tasks = Tasks::new();
    tasks.cancel();
    PullLog::start(settings, &tasks)
}

#[tokio::test]
async fn run_that_did_not_record_is_reported() {
    let root = tempfile::tempdir().unwrap();
    // The run with the token 30 was one of a release without a log.
    for (previous_boot, boot, is_complete) in [(0, 10, true), (10, 20, true), (30, 40, false)] {
        let log = start_without_task(Settings { previous_boot: Boot(previous_boot), ..settings(root.path()) });
        log.record_boot(Boot(boot));
        assert_eq!(log.search(everything()).await.unwrap().complete_since_ms == 0, is_complete, "{boot}");
    }
}

#[tokio::test]
async fn log_that_is_deleted_while_the_node_runs_starts_again_and_says_so() {
    let root = tempfile::tempdir().unwrap();
    let log = start_without_task(settings(root.path()));
    log.record(&pull());
    assert_eq!(log.search(everything()).await.unwrap().complete_since_ms, 0);
    fs::remove_dir_all(root.path().join("pulls")).unwrap();
    log.record(&Pull { tag: "v2", ..pull() });
    let found = log.search(everything()).await.unwrap();
    assert_eq!(Vec::from_iter(found.pulls.iter().map(|(_, pull)| pull.tag.as_str())), ["v2"]);
    assert_ne!(found.complete_since_ms, 0);
}

#[tokio::test]
async fn pulls_that_could_not_be_written_before_a_restart_are_reported() {
    let root = tempfile::tempdir().unwrap();
    let log = start_without_task(settings(root.path()));
    assert_eq!(log.search(everything()).await.unwrap().complete_since_ms, 0);
    let obstacle = root.path().join("pulls/current");
    fs::create_dir(&obstacle).unwrap();
    log.record(&pull());
    log.finish().await;
    fs::remove_dir(obstacle).unwrap();
    let log = start_without_task(Settings { is_new_node: false, ..settings(root.path()) });
    assert_ne!(log.search(everything()).await.unwrap().complete_since_ms, 0);
}

#[test]
fn log_of_another_cluster_is_not_shown() {
    let root = tempfile::tempdir().unwrap();
    drop(store_with(settings(root.path()), [1]));
    let store = Store::open(Settings { cluster: "b".to_owned(), ..settings(root.path()) }, 2).unwrap();
    assert!(find(&store, &everything()).pulls.is_empty());
}

#[tokio::test]
async fn pulls_and_removals_survive_a_restart_until_the_log_is_turned_off() {
    let root = tempfile::tempdir().unwrap();
    let log = start_without_task(settings(root.path()));
    (0..100).for_each(|_| log.record(&pull()));
    log.record_removal(3, "tokyo".to_owned());
    log.finish().await;

    let log = start_without_task(Settings { is_new_node: false, ..settings(root.path()) });
    log.record_removal(3, String::new());
    let found = log.search(everything()).await.unwrap();
    assert_eq!((found.pulls.len(), found.complete_since_ms, found.removals[&3].member.as_str()), (100, 0, "tokyo"));

    let log = start_without_task(Settings { keep_ms: None, ..settings(root.path()) });
    log.record(&pull());
    log.finish().await;
    assert!(!root.path().join("pulls").exists());
}

#[tokio::test]
async fn pulls_wait_in_memory_while_the_disk_fails() {
    let root = tempfile::tempdir().unwrap();
    let obstacle = root.path().join("pulls");
    fs::write(&obstacle, "").unwrap();
    let log = PullLog::start(settings(root.path()), &Tasks::new());
    log.record(&pull());
    assert!(log.search(everything()).await.is_err());
    fs::remove_file(obstacle).unwrap();
    assert_eq!(log.search(everything()).await.unwrap().pulls.len(), 1);
}
