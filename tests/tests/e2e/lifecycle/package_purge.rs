//! What the package's `postrm purge` leaves, in a scratch root. `tests/packaging` runs it through dpkg.

use std::fs;
use std::process::Command;

use tests::environment::isolate;

const SCRIPT: &str = include_str!("../../../../config/debian/postrm");
const DATA: &str = "var/lib/longshore/identity";
const BACKUP: &str = "var/backups/longshore/first.backup";
const FILES: [&str; 4] = ["backup.key", "bucket-credentials", "keys/mine", "registry.key"];

/// Returns what remains in `/etc/longshore`.
fn purge(config: &str, environment: &str, other_files: &[&str]) -> Vec<String> {
    let root = tempfile::tempdir().expect("a temporary directory");
    let etc = root.path().join("etc/longshore");
    for path in FILES.map(|name| etc.join(name)).into_iter().chain(other_files.iter().map(|it| root.path().join(it))) {
        fs::create_dir_all(path.parent().expect("a parent")).and_then(|()| fs::write(&path, "")).expect("written");
    }
    fs::write(etc.join("node.toml"), config).expect("written");
    fs::write(etc.join("node.env"), environment).expect("written");
    let mut shell = Command::new("/bin/sh");
    isolate(&mut shell).args(["-c", SCRIPT, "postrm", "purge"]);
    let output = shell.env("PATH", "/usr/bin:/bin").env("DPKG_ROOT", root.path()).output().expect("the shell runs");
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    assert!(other_files.iter().all(|file| root.path().join(file).exists()));
    let entries = fs::read_dir(etc).into_iter().flatten().flatten();
    let mut names = Vec::from_iter(entries.map(|entry| entry.file_name().to_string_lossy().into_owned()));
    names.sort();
    names
}

#[test]
#[ignore = "runs by area"]
fn purge_keeps_a_key_as_long_as_something_needs_it() {
    let sealed = "[peer]\nseal_key_file = '/etc/longshore/keys/mine' # the seal\n";
    assert_eq!(purge(sealed, "", &[]), [""; 0]);
    assert_eq!(purge(sealed, "", &[DATA]), ["backup.key", "keys", "node.toml"]);
    assert_eq!(purge(sealed, "", &[BACKUP]), ["backup.key", "node.toml"]);
    assert_eq!(purge(&format!("#{}", sealed.replace('\n', " ")), "", &[DATA]), ["backup.key", "node.toml"]);
    let elsewhere = format!("{sealed}[storage]\ndata = \"/mnt/unmounted\"\n");
    assert_eq!(purge(&elsewhere, "", &[]), ["backup.key", "keys", "node.toml"]);
    let variable = "LONGSHORE_PEER_SEAL_KEY_FILE=/etc/longshore/keys/mine\n";
    assert_eq!(purge("", variable, &[DATA]), ["backup.key", "keys", "node.env", "node.toml"]);
    let bucket = "backup = { bucket = \"s3://backups\", key_file = \"/etc/longshore/keys/mine\" }\n";
    assert_eq!(purge(bucket, "", &[]), ["backup.key", "keys", "node.toml"]);
    assert_eq!(purge("[peer]\nseal_key_command = \"\"\"\nunseal\"\"\"\n", "", &[DATA]).len(), FILES.len() + 2);
}
