//! Tests that a verified database never returns a wrong answer, and reads little when it opens.

use redb::backends::InMemoryBackend;

use super::*;

const TABLES: &[&str] = &["rows", "meta"];
const PAGE: usize = 4096;
/// With long keys, these rows need three levels of pages.
const ROWS: u32 = 120;

/// Returns the bytes that replace the page at an offset.
type Fault<'a> = &'a dyn Fn(usize) -> Vec<u8>;

fn key(number: u32) -> Vec<u8> {
    [&[b'k'; 400][..], &number.to_be_bytes()].concat()
}

/// One value spans several pages.
fn value(number: u32, version: u8) -> Vec<u8> {
    [&vec![version; if number == 50 { 3 * PAGE } else { 300 }][..], &number.to_be_bytes()].concat()
}

fn put_rows(db: &Database, count: u32, version: u8, mode: CommitMode) -> Result<(), Error> {
    let write = db.write()?;
    write.table("meta")?.put(b"version", &[version])?;
    let mut table = write.table("rows")?;
    (0..count).try_for_each(|number| table.put(&key(number), &value(number, version)))?;
    drop(table);
    write.commit(mode)
}

/// Checks every answer that the database gives, and returns the errors.
fn check_answers(db: &Database, version: u8) -> Vec<Error> {
    let snapshot = db.read().unwrap();
    let mut results = vec![snapshot.get("meta", b"version").map(|found| assert_eq!(found, Some(vec![version])))];
    for number in 0..=ROWS {
        let expected = (number < ROWS).then(|| value(number, version));
        results.push(snapshot.get("rows", &key(number)).map(|found| assert!(found == expected, "row {number}")));
    }
    let scanned = snapshot.scan_all("rows").and_then(|scan| scan.collect::<Result<Vec<Entry>, Error>>());
    let expected = (0..ROWS).map(|number| (key(number), value(number, version)));
    results.push(scanned.map(|rows| assert!(rows.into_iter().eq(expected), "the scan is wrong")));
    results.into_iter().filter_map(Result::err).collect()
}

fn open_image(image: &[u8]) -> Result<Database, Error> {
    let backend = InMemoryBackend::new();
    backend.set_len(image.len() as u64).unwrap();
    backend.write(0, image).unwrap();
    Database::from_backend(backend, 0, TABLES, Some(Arc::default()))
}

/// The file of an unverified database, as a crash leaves it after each of `versions` commits.
fn crash_images(versions: u8) -> Vec<Vec<u8>> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    let db = Database::open(&path, 1 << 20, TABLES).unwrap();
    let commit = |version| {
        put_rows(&db, ROWS, version, CommitMode::Durable).unwrap();
        std::fs::read(&path).unwrap()
    };
    (1..=versions).map(commit).collect()
}

/// Replaces each page in turn. Returns how many were detected at opening, and how many by a read.
fn corrupt_each_page(image: &[u8], version: u8, replacement: Fault<'_>) -> (usize, usize) {
    let (mut at_opening, mut by_read) = (0, 0);
    let mut image = image.to_vec();
    for page in (PAGE..image.len()).step_by(PAGE) {
        let original = image[page..][..PAGE].to_vec();
        if original == [0; PAGE] {
            continue;
        }
        image[page..][..PAGE].copy_from_slice(&replacement(page));
        match open_image(&image) {
            Ok(db) => {
                let errors = check_answers(&db, version);
                assert!(errors.iter().all(|error| matches!(error, Error::Corrupt { .. })), "{errors:?}");
                assert_eq!(db.corruption().is_some(), !errors.is_empty());
                assert!(errors.len() < ROWS as usize, "rows in other pages stay readable");
                by_read += usize::from(!errors.is_empty());
            }
            Err(Error::Corrupt { .. }) => at_opening += 1,
            Err(error) => panic!("page at {page}: {error}"),
        }
        image[page..][..PAGE].copy_from_slice(&original);
    }
    (at_opening, by_read)
}

#[test]
fn flipped_zeroed_misplaced_and_stale_pages_give_no_wrong_answer() {
    let images = crash_images(3);
    let (older, image) = (&images[0], &images[2]);
    let page_of = |image: &[u8], at: usize| image.get(at..at + PAGE).map_or(vec![0; PAGE], <[u8]>::to_vec);
    let flip = |at, byte: usize| {
        let mut page = page_of(image, at);
        page[byte] ^= 1;
        page
    };
    let faults: [(&str, Fault<'_>); 5] = [
        ("flipped count", &|at| flip(at, 2)),
        ("flipped content", &|at| flip(at, 60)),
        ("zeroed", &|_| vec![0; PAGE]),
        ("misplaced", &|at| page_of(image, at - PAGE)),
        ("stale", &|at| page_of(older, at)),
    ];
    for (name, fault) in faults {
        let (at_opening, by_read) = corrupt_each_page(image, 3, fault);
        assert!(at_opening > 0 && by_read > 20, "{name}: {at_opening} at opening, {by_read} by a read");
    }
}

/// A flipped bit may select the previous commit, from which the log is replayed.
#[test]
fn corrupt_header_gives_no_wrong_answer() {
    let mut image = crash_images(2).remove(1);
    for byte in (0..32).chain((64..page::HEADER_BYTES).step_by(8)) {
        image[byte] ^= 1;
        if let Ok(db) = open_image(&image) {
            check_answers(&db, if byte == 9 { 1 } else { 2 });
        }
        image[byte] ^= 1;
    }
}

/// The lost write leaves a page that was valid a moment ago.
#[test]
fn lost_write_is_detected_while_open() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    let db = Database::open_verified(&path, 0, TABLES).unwrap();
    put_rows(&db, ROWS, 1, CommitMode::Durable).unwrap();
    let older = std::fs::read(&path).unwrap();
    for version in [2, 3] {
        put_rows(&db, ROWS, version, CommitMode::Durable).unwrap();
    }
    assert!(check_answers(&db, 3).is_empty());
    std::fs::File::options().write(true).open(&path).unwrap().write_all_at(&older, 0).unwrap();
    assert!(!check_answers(&db, 3).is_empty());
}

#[test]
fn truncated_file_is_reported_as_corrupt() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    let db = Database::open_verified(&path, 0, TABLES).unwrap();
    put_rows(&db, ROWS, 1, CommitMode::Durable).unwrap();
    assert!(check_answers(&db, 1).is_empty());
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    file.set_len(2 * PAGE as u64).unwrap();
    assert!(matches!(check_answers(&db, 1).last(), Some(Error::Corrupt { .. })));
    drop(db);
    for length in [100, 0] {
        file.set_len(length).unwrap();
        assert!(matches!(Database::open_verified(&path, 0, TABLES), Err(Error::Corrupt { .. })), "{length} bytes");
    }
}

/// A write copies the page, and would give the corrupt rows in it a valid checksum.
#[test]
fn write_to_corrupt_page_fails() {
    let mut image = crash_images(1).remove(0);
    let row = value(7, 1);
    let at = image.windows(row.len()).position(|window| window == row).unwrap();
    image[at] ^= 1;
    let db = open_image(&image).unwrap();
    put_rows(&db, ROWS, 2, CommitMode::Durable).unwrap_err();
    assert!(db.corruption().is_some());
}

/// Compaction commits with one sync, so a crash can leave a commit whose pages are missing.
#[test]
fn torn_commit_is_rolled_back_without_an_alarm() {
    const TWO_PHASE_COMMIT: u8 = 4;
    let images = crash_images(2);
    let mut image = images[0].clone();
    image.resize(images[1].len(), 0);
    image[..PAGE].copy_from_slice(&images[1][..PAGE]);
    image[9] &= !TWO_PHASE_COMMIT;
    let db = open_image(&image).unwrap();
    assert!(check_answers(&db, 1).is_empty());
    put_rows(&db, ROWS, 3, CommitMode::Durable).unwrap();
    assert!(check_answers(&db, 3).is_empty());
}

#[test]
fn opening_reads_a_small_part_of_the_file_after_a_crash_or_a_clean_close() {
    let folder = tempfile::tempdir().unwrap();
    let (closed, crashed) = (folder.path().join("closed"), folder.path().join("crashed"));
    let db = Database::open_verified(&closed, 1 << 20, TABLES).unwrap();
    put_rows(&db, 10_000, 1, CommitMode::Durable).unwrap();
    put_rows(&db, 2_000, 2, CommitMode::Visible).unwrap();
    std::fs::copy(&closed, &crashed).unwrap();
    drop(db);
    for (path, version) in [(closed, 2), (crashed, 1)] {
        let db = Database::open_verified(&path, 1 << 20, TABLES).unwrap();
        assert_eq!(db.read().unwrap().get("rows", &key(7)).unwrap(), Some(value(7, version)));
        assert!(db.bytes_verified() < 256 << 10, "{} of 7 million bytes were read", db.bytes_verified());
    }
}

/// Covers pages that are freed, reused, evicted before their commit, moved, and last written by an unverified handle.
#[test]
fn intact_file_raises_no_alarm() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("state");
    for version in 1..=6 {
        let open = if version == 3 { Database::open } else { Database::open_verified };
        let mut db = open(&path, 8 * PAGE, TABLES).unwrap();
        put_rows(&db, 3 * ROWS, version, CommitMode::Visible).unwrap();
        let surplus = (ROWS..3 * ROWS).map(|number| (key(number), None)).collect();
        db.writer().commit("rows", surplus, CommitMode::Durable).unwrap();
        match version {
            2 => db.repack("rows").unwrap(),
            4 => drop(db.compact(&path).unwrap()),
            5 => db.check().unwrap(),
            _ => {}
        }
        assert!(check_answers(&db, version).is_empty());
    }
}
