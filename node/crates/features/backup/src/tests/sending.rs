//! What a backup sends, when it is complete, and how it repairs.

use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

use backup_format::list::BlobList;
use blobs::Reserve;

use super::Fixture;
use crate::reader::Condition;
use crate::send::SendError;
use crate::transfer::Outcome;

const MIB: usize = 1024 * 1024;

fn completeness(fixture: &Fixture) -> Vec<bool> {
    fixture.reader().backups().unwrap().iter().map(crate::StoredBackup::is_complete).collect()
}

fn flip_byte(path: &std::path::Path, at: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

#[tokio::test]
async fn blobs_of_every_size_can_be_read_back() {
    let fixture = Fixture::new();
    let blobs = [0, 1, MIB, MIB + 1, 8 * MIB, 17 * MIB + 5].map(|size| fixture.blob(1, size));
    fixture.writer("paris").back_up(1, &blobs).await;
    assert!(blobs.iter().all(|blob| fixture.can_restore(*blob)));
    let reader = fixture.reader().open_blob(blobs[5]).unwrap();
    let whole = fs::read(fixture.first_copy(blobs[5])).unwrap();
    assert_eq!(reader.read(5..3 * MIB as u64 + 7).unwrap(), whole[5..3 * MIB + 7]);
    assert!(fixture.files("uploads").is_empty());
}

#[tokio::test]
async fn later_backup_lists_no_blobs_and_sends_only_new_ones() {
    let fixture = Fixture::new();
    let writer = fixture.writer("paris");
    let [old, new] = [1, 2].map(|seed| fixture.blob(seed, 100));
    writer.back_up(1, &[old]).await;
    writer.recorder.take_calls(&[]);
    writer.back_up(2, &[old, new]).await;
    writer.clean_up().await.unwrap();
    let calls = writer.recorder.take_calls(&["list blobs", "put blobs", "put repaired", "delete blobs"]);
    assert_eq!(calls, [format!("put {}", backup_format::layout::blob_copy(&new.digest, 0))]);
}

#[tokio::test]
async fn interrupted_backup_is_incomplete_and_resumes() {
    let fixture = Fixture::new();
    let [first, second] = [1, 2].map(|seed| fixture.blob(seed, 100));
    fixture.registry.blobs.lock().insert(second.digest, None);
    let crashed = fixture.writer("paris");
    let begun = crashed.begin(1, &[first, second]).await;
    assert!(matches!(crashed.complete(begun.clone()).await, Err(SendError::Source(_))));
    assert_eq!(completeness(&fixture), [false]);
    assert_eq!(crashed.status.lock().pending_bytes, 100);
    fixture.blob(2, 100);
    let restarted = fixture.writer("paris");
    assert_eq!(restarted.complete(begun).await.unwrap(), Outcome::Complete);
    assert_eq!(restarted.recorder.take_calls(&["put blobs"]).len(), 1);
    assert_eq!(completeness(&fixture), [true]);
}

#[tokio::test]
async fn backup_of_a_blob_that_was_deleted_meanwhile_never_becomes_complete() {
    let fixture = Fixture::new();
    let writer = fixture.writer("paris");
    let begun = writer.begin(1, &[fixture.blob(1, 100)]).await;
    fixture.registry.blobs.lock().clear();
    assert_eq!(writer.complete(begun).await.unwrap(), Outcome::Obsolete);
    assert_eq!(completeness(&fixture), [false]);
}

#[tokio::test]
async fn blobs_stay_out_of_the_reserve_but_the_metadata_is_written() {
    let fixture = Fixture::new();
    let writer = fixture.writer_with("paris", 1, Reserve::Bytes(u64::MAX));
    let blob = fixture.blob(1, 100);
    let result = writer.complete(writer.begin(1, &[blob]).await).await;
    assert!(matches!(result, Err(SendError::Destination(error)) if error.kind() == ErrorKind::StorageFull));
    assert!(!fixture.first_copy(blob).exists());
    assert_eq!(completeness(&fixture), [false]);
    fixture.reader().copy_to(&fixture.reader().backups().unwrap()[0], &mut Vec::new()).unwrap();
}

#[tokio::test]
async fn wrong_bytes_from_the_source_get_no_name() {
    let fixture = Fixture::new();
    let writer = fixture.writer("paris");
    let blobs = [100, 9 * MIB].map(|size| fixture.blob(1, size));
    for blob in blobs {
        fixture.registry.blobs.lock().insert(blob.digest, Some(vec![0; blob.size as usize].into()));
    }
    assert!(writer.complete(writer.begin(1, &blobs).await).await.is_err());
    assert!(blobs.iter().all(|blob| !fixture.first_copy(*blob).exists()));
}

#[tokio::test]
async fn members_that_start_together_send_each_blob_once() {
    let fixture = Fixture::new();
    let blobs = Vec::from_iter((0..40).map(|seed| fixture.blob(seed, 100)));
    let [oslo, paris] = ["oslo", "paris"].map(|member| fixture.writer(member));
    let first = oslo.begin(1, &blobs).await;
    let second = paris.begin(1, &blobs).await;
    let outcomes = tokio::join!(paris.complete(second), oslo.complete(first));
    assert!(matches!(outcomes, (Ok(Outcome::Complete), Ok(Outcome::Complete))));
    assert_eq!([oslo, paris].map(|writer| writer.recorder.take_calls(&["put blobs"]).len()), [40, 0]);
}

#[tokio::test]
async fn damaged_and_missing_blobs_are_written_again_under_new_names() {
    let fixture = Fixture::new();
    let writer = fixture.writer("paris");
    let blobs = [1, 2, 3, 4, 5].map(|seed| fixture.blob(seed, 2 * MIB));
    writer.back_up(1, &blobs).await;
    flip_byte(&fixture.first_copy(blobs[0]), MIB + 3);
    fs::write(fixture.first_copy(blobs[1]), "truncated").unwrap();
    fs::remove_file(fixture.first_copy(blobs[2])).unwrap();
    flip_byte(&fixture.first_copy(blobs[3]).with_extension("hashes"), 0);
    assert_eq!(blobs.map(|blob| fixture.can_restore(blob)), [false, false, false, true, true]);
    writer.back_up(2, &blobs).await;
    assert!(blobs.iter().all(|blob| fixture.can_restore(*blob)));
    assert_eq!(fs::read(fixture.first_copy(blobs[1])).unwrap(), b"truncated");
    assert!(!fixture.first_copy(blobs[2]).exists());
    writer.back_up(3, &blobs).await;
    assert_eq!(writer.status.lock().repaired_blobs, 4);
    assert!(fixture.files("damaged").is_empty());
}

/// Enough blobs for two shares.
fn many_blobs(fixture: &Fixture) -> Vec<crate::BlobRef> {
    (0..2_000).map(|number| fixture.blob((number % 200) as u8, 16 + number / 200)).collect()
}

#[tokio::test]
async fn blobs_outside_the_share_are_repaired_after_a_note_or_a_loss() {
    let fixture = Fixture::new();
    let writer = fixture.writer("paris");
    let blobs = many_blobs(&fixture);
    // Writing them directly spares the syncs.
    for blob in &blobs {
        let path = fixture.first_copy(*blob);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, fixture.registry.blobs.lock()[&blob.digest].clone().unwrap()).unwrap();
    }
    writer.back_up(1, &blobs).await;
    let in_share = |number: u8| blobs.iter().copied().filter(move |blob| blob.digest.raw()[7] % 2 == number);
    let odd = Vec::from_iter(in_share(1));
    flip_byte(&fixture.first_copy(odd[0]), 0);
    writer.back_up(2, &blobs).await;
    assert!(!fixture.can_restore(odd[0]), "a backup reads only its share");
    fixture.reader().note_damage(&odd[0].digest).unwrap();
    for blob in [odd[1], in_share(0).next().unwrap()] {
        fs::remove_file(fixture.first_copy(blob)).unwrap();
    }
    writer.back_up(4, &blobs).await;
    assert!(fixture.can_restore(odd[0]) && fixture.can_restore(odd[1]));
    assert_eq!(writer.status.lock().repaired_blobs, 3);

    // The process has crashed after it repaired the first blob of a loss.
    fixture.age("lists", Duration::from_hours(1));
    let lost = *odd[2..].iter().max_by_key(|blob| blob.digest).unwrap();
    fs::remove_file(fixture.first_copy(lost)).unwrap();
    fixture.writer("paris").back_up(6, &blobs).await;
    assert!(fixture.can_restore(lost));
}

#[tokio::test]
async fn check_finds_corruption_only_if_it_reads_the_data() {
    let fixture = Fixture::new();
    let blobs = [1, 2, 3].map(|seed| fixture.blob(seed, 100));
    fixture.writer("paris").back_up(1, &blobs).await;
    flip_byte(&fixture.first_copy(blobs[0]), 99);
    fs::remove_file(fixture.first_copy(blobs[1])).unwrap();
    let list = BlobList { blobs: blobs.to_vec(), left_out: Vec::new() };
    let missing = (blobs[1], Condition::Missing);
    assert_eq!(fixture.reader().check_blobs(&list, false).await.unwrap(), [missing]);
    assert_eq!(fixture.reader().check_blobs(&list, true).await.unwrap(), [(blobs[0], Condition::Damaged), missing]);
}

#[tokio::test]
async fn truncated_metadata_is_refused() {
    let fixture = Fixture::new();
    let file = fixture.path(&fixture.writer("paris").back_up(1, &[]).await);
    let bytes = fs::read(&file).unwrap();
    for length in [0, 10, bytes.len() - 1] {
        fs::write(&file, &bytes[..length]).unwrap();
        let copied = fixture.reader().copy_to(&fixture.reader().backups().unwrap()[0], &mut Vec::new());
        assert_eq!(copied.unwrap_err().kind(), ErrorKind::InvalidData, "{length} bytes");
    }
}
