//! Tests of both kinds of destination.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use domain::Algorithm;
use domain::manifest::digest_of;

use super::*;
use crate::layout::{INDEX_FILE, blob_path};
use crate::tree::Tree;

/// SHA-512, because its paths need an extended tar header.
fn digest(content: &str) -> Digest {
    digest_of(Algorithm::Sha512, content.as_bytes())
}

fn try_open(path: &Path) -> Result<Destination, OpenError> {
    Destination::open(path, "team", &|_| {})
}

fn open(path: &Path) -> Destination {
    try_open(path).unwrap()
}

/// Writes what the destination lacks of `blobs`.
fn fill(path: &Path, blobs: &[&str]) -> Destination {
    let mut destination = open(path);
    for blob in blobs {
        if !destination.received().contains(&digest(blob)) {
            let offset = destination.partial().filter(|(held, _)| *held == digest(blob)).map_or(0, |(_, bytes)| bytes);
            destination.begin(digest(blob), blob.len() as u64, offset).unwrap();
            destination.write(&blob.as_bytes()[offset as usize..]).unwrap();
            destination.commit().unwrap();
        }
    }
    destination
}

/// Finishes an export of `blobs`, and checks that they can be read back.
fn export(path: &Path, blobs: &[&str]) -> Tree {
    let needed = blobs.iter().copied().map(digest).collect();
    fill(path, blobs).finish(&needed, &[(INDEX_FILE, b"{}".to_vec())]).unwrap();
    let tree = Tree::open(&path.canonicalize().unwrap()).unwrap();
    for blob in blobs {
        assert_eq!(io::read_to_string(tree.file(&blob_path(&digest(blob))).unwrap()).unwrap(), *blob);
    }
    tree
}

fn for_both_kinds(test: impl Fn(&Path)) {
    for name in ["out", "out.tar"] {
        test(&tempfile::tempdir().unwrap().path().join(name));
    }
}

#[test]
fn export_resumes_within_a_blob() {
    for_both_kinds(|path| {
        let mut first = fill(path, &["first"]);
        first.begin(digest("second"), 6, 0).unwrap();
        first.write(b"sec").unwrap();
        first.abandon();
        assert_eq!(open(path).partial(), Some((digest("second"), 3)));
        assert_eq!(open(path).received(), &[digest("first")].into());
        export(path, &["first", "second", ""]);
    });
}

#[test]
fn tar_file_resumes_from_any_length() {
    let directory = tempfile::tempdir().unwrap();
    let (path, long) = (directory.path().join("out.tar"), "x".repeat(700));
    export(&path, &[&long, "short"]);
    let whole = fs::read(&path).unwrap();
    for length in (0..=whole.len()).step_by(256) {
        fs::remove_file(&path).unwrap();
        fs::write(path.with_added_extension("part"), &whole[..length]).unwrap();
        export(&path, &[&long, "short"]);
        assert!(fs::read(&path).unwrap() == whole, "cut at {length}");
    }
}

#[test]
fn resumed_export_replaces_a_corrupt_blob() {
    for_both_kinds(|path| {
        fill(path, &["first", "second"]);
        let file =
            if path.is_dir() { path.join(blob_path(&digest("first"))) } else { path.with_added_extension("part") };
        fs::write(&file, fs::read_to_string(&file).unwrap().replace("first", "wrong")).unwrap();
        export(path, &["first", "second"]);
    });
}

#[test]
fn resumed_export_drops_a_blob_that_was_deleted_meanwhile() {
    for_both_kinds(|path| {
        fill(path, &["deleted", "kept"]);
        assert!(export(path, &["kept"]).file(&blob_path(&digest("deleted"))).is_err());
    });
}

#[test]
fn wrong_bytes_are_not_kept() {
    for_both_kinds(|path| {
        let mut destination = open(path);
        destination.begin(digest("right"), 5, 0).unwrap();
        destination.write(b"wrong").unwrap();
        assert!(destination.commit().unwrap_err().to_string().contains(&digest("right").to_string()));
        destination.abandon();
        assert_eq!(fs::read_dir(path.parent().unwrap()).unwrap().count(), 0);
    });
}

fn assert_private(path: &Path) {
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
    fs::read_dir(path).into_iter().flatten().for_each(|entry| assert_private(&entry.unwrap().path()));
}

#[test]
fn only_the_owner_can_read_an_export() {
    for_both_kinds(|path| {
        export(path, &["first", "second"]);
        assert_private(path);
    });
}

#[test]
fn resumed_tar_file_becomes_private() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("export.tar");
    drop(fill(&path, &["first"]));
    fs::set_permissions(path.with_added_extension("part"), fs::Permissions::from_mode(0o644)).unwrap();
    export(&path, &["first", "second"]);
    assert_private(&path);
}

#[test]
fn finished_export_is_refused() {
    for_both_kinds(|path| {
        export(path, &["first"]);
        assert!(matches!(try_open(path), Err(OpenError::Finished | OpenError::Occupied(_))));
    });
}

#[test]
fn unfinished_export_of_another_prefix_is_refused() {
    for_both_kinds(|path| {
        fill(path, &["first"]);
        assert!(matches!(Destination::open(path, "team/app", &|_| {}), Err(OpenError::OtherPrefix)));
    });
}

#[test]
fn concurrent_export_is_refused() {
    for_both_kinds(|path| {
        let _first = open(path);
        assert!(matches!(try_open(path), Err(OpenError::Locked)));
    });
}

#[test]
fn unrelated_files_are_left_alone() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("out.tar.part"), "notes").unwrap();
    for name in ["", "out.tar", "out.tar.part"] {
        assert!(matches!(try_open(&directory.path().join(name)), Err(OpenError::Occupied(_))), "{name}");
    }
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    assert_eq!(fs::read(directory.path().join("out.tar.part")).unwrap(), b"notes");
}
