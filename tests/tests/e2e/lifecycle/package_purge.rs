//! What the package's `postrm purge` leaves, in a scratch root. `tests/packaging` runs it through dpkg.

use std::fs;
use std::process::Command;

use tests::environment::isolate;

const SCRIPT: &str = include_str!("../../../../config/debian/postrm");
const DATA: &str = "var/lib/longshore/identity";
const BACKUP: &str = "var/backups/longshore/first.backup";
const FILES: [&str; 2] = ["keys/mine", "registry.key"];

/// Returns true if `/etc/longshore` remains, and checks that it is then complete.
fn keeps_keys(config: &str, environment: &str, other_files: &[&str]) -> bool {
    let root = tempfile::tempdir().expect("a temporary directory");
    let etc = root.path().join("etc/longshore");
    let keys = FILES.map(|name| etc.join(name));
    let others = Vec::from_iter(other_files.iter().map(|name| root.path().join(name)));
    for path in keys.iter().chain(&others) {
        fs::create_dir_all(path.parent().expect("a parent")).and_then(|()| fs::write(path, "")).expect("written");
    }
    fs::write(etc.join("node.toml"), config).expect("written");
    fs::write(etc.join("node.env"), environment).expect("written");
    let mut shell = Command::new("/bin/sh");
    isolate(&mut shell).args(["-c", SCRIPT, "postrm", "purge"]);
    let output = shell.env("PATH", "/usr/bin:/bin").env("DPKG_ROOT", root.path()).output().expect("the shell runs");
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    assert!(others.iter().all(|path| path.exists()));
    assert!(keys.iter().all(|path| path.exists() == etc.exists()));
    etc.exists()
}

#[test]
#[ignore = "runs by area"]
fn purge_keeps_a_key_as_long_as_something_needs_it() {
    let sealed = "[peer]\nseal_key_file = '/run/credentials/longshore.service/seal' # the seal\n";
    assert!(keeps_keys(sealed, "", &[DATA]));
    assert!(!keeps_keys(sealed, "", &[BACKUP]));
    assert!(!keeps_keys("#seal_key_file = '/etc/longshore/keys/mine'\n", "", &[DATA]));
    assert!(keeps_keys(&format!("{sealed}[storage]\ndata = \"/mnt/unmounted\"\n"), "", &[]));
    assert!(keeps_keys("", "LONGSHORE_PEER_SEAL_KEY_FILE=/etc/longshore/keys/mine\n", &[DATA]));
    assert!(keeps_keys("[peer]\nseal_key_command = \"\"\"\nunseal\"\"\"\n", "", &[DATA]));
    assert!(keeps_keys("", "", &[DATA, "etc/longshore/seal.key"]));

    let backups = "[backup]\nkey_file = \"/etc/longshore/keys/mine\"\n";
    assert!(!keeps_keys(backups, "", &[]));
    assert!(keeps_keys(backups, "", &[BACKUP]));
    assert!(keeps_keys(&format!("{backups}bucket = \"s3://backups\"\n"), "", &[]));
}
