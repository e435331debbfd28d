//! Checks that every account from an `htpasswd` file is distinct, can be stored, and comes from its line.

use std::collections::HashSet;

use credentials::StoredCredential;
use credentials::htpasswd::{Account, parse};

use super::assert_short_message;

pub fn check(file: &[u8]) {
    let (text, mut names) = (String::from_utf8_lossy(file), HashSet::new());
    let lines: Vec<_> = text.split('\n').flat_map(|line| line.trim_ascii_end().split('\r')).collect();
    for (number, entry) in parse(file) {
        match entry {
            Ok(Account { name, hash }) => {
                assert!(names.insert(name) && StoredCredential(hash).is_bcrypt());
                assert!(lines[number - 1].contains(&format!("{name}:{hash}")));
            }
            Err(error) => assert_short_message(&error),
        }
    }
}
