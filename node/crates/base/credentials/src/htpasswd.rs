//! Parses the `htpasswd` files of CNCF distribution, which accepts only bcrypt hashes.

use std::collections::HashMap;

use domain::role::{RESERVED_NAMES, USER_NAME_RULE, is_user_name};

use crate::secret::{BCRYPT_COSTS, bcrypt_cost};

pub const FILE_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account<'t> {
    pub name: &'t str,
    pub hash: &'t str,
}

/// Why a line cannot be imported. No message quotes the line, because it may contain a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    #[error("expected NAME:HASH in UTF-8")]
    Syntax,
    #[error("a name has {rule}", rule = USER_NAME_RULE)]
    Name,
    #[error("`{0}` is reserved for the cluster itself")]
    Reserved(String),
    #[error("the password of `{0}` is not a bcrypt hash")]
    NotBcrypt(String),
    #[error("the bcrypt cost of `{0}` is not between {min} and {max}", min = BCRYPT_COSTS.start(), max = BCRYPT_COSTS.end())]
    Cost(String),
}

/// Returns the entries with their line numbers, in order. As in distribution, the last line with a name wins.
pub fn parse(file: &[u8]) -> Vec<(usize, Result<Account<'_>, LineError>)> {
    let file = file.strip_prefix("\u{feff}".as_bytes()).unwrap_or(file);
    let lines = file.split(|byte| *byte == b'\n').flat_map(|line| line.trim_ascii_end().split(|byte| *byte == b'\r'));
    let lines = (1..).zip(lines.map(<[u8]>::trim_ascii));
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with(b"#"));
    let latest: HashMap<_, _> = lines.map(|entry| (entry.1.split(|byte| *byte == b':').next(), entry)).collect();
    let mut entries: Vec<_> = latest.into_values().map(|(number, line)| (number, parse_line(line))).collect();
    entries.sort_by_key(|(number, _)| *number);
    entries
}

fn parse_line(line: &[u8]) -> Result<Account<'_>, LineError> {
    let (name, rest) = std::str::from_utf8(line).ok().and_then(|line| line.split_once(':')).ok_or(LineError::Syntax)?;
    if !is_user_name(name) {
        return Err(LineError::Name);
    }
    if RESERVED_NAMES.contains(&name) {
        return Err(LineError::Reserved(name.to_owned()));
    }
    // nginx allows a comment as a third field.
    let hash = rest.split_once(':').map_or(rest, |(hash, _)| hash);
    match bcrypt_cost(hash) {
        Some(cost) if BCRYPT_COSTS.contains(&cost) => Ok(Account { name, hash }),
        Some(_) => Err(LineError::Cost(name.to_owned())),
        None => Err(LineError::NotBcrypt(name.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop, prop_assert, prop_assert_eq, proptest};

    use super::*;
    use crate::StoredCredential;

    fn hash(cost: u32) -> String {
        format!("$2y${cost:02}${}", ".".repeat(53))
    }

    #[test]
    fn bad_lines_are_reported_by_number() {
        let file = format!("# accounts\nsecret\nci:$apr1$x$y\nc i:{}\nslow:{}\n", hash(5), hash(31));
        let expected =
            [LineError::Syntax, LineError::NotBcrypt("ci".into()), LineError::Name, LineError::Cost("slow".into())];
        let expected = Vec::from_iter((2..).zip(expected.map(Err)));
        for end in ["\n", "\r\n", "\r"] {
            assert_eq!(parse(file.replace('\n', end).as_bytes()), expected, "{end:?}");
        }
    }

    #[test]
    fn name_of_a_group_or_of_the_cluster_is_refused() {
        let file = format!("@dev:{0}\n*:{0}\nsystem:{0}\n", hash(5));
        let expected = [LineError::Name, LineError::Name, LineError::Reserved("system".into())];
        assert_eq!(parse(file.as_bytes()), Vec::from_iter((1..).zip(expected.map(Err))));
    }

    #[test]
    fn later_line_can_disable_an_account() {
        let file = format!("ci:{}\nci:!\n", hash(5));
        assert_eq!(parse(file.as_bytes()), [(2, Err(LineError::NotBcrypt("ci".into())))]);
    }

    proptest! {
        #[test]
        fn every_account_is_read(
            names in prop::collection::btree_set("[A-Z$_][a-z0-9._@$+-]{0,9}", 0..9),
            start in "\u{feff}?",
            end in "(:note)? ?(\r|\r?\n){1,2}",
        ) {
            let hash = hash(5);
            let file = names.iter().fold(start, |file, name| format!("{file}{name}:{hash}{end}"));
            let read: Vec<_> = parse(file.as_bytes()).into_iter().map(|(_, entry)| entry).collect();
            prop_assert_eq!(read, Vec::from_iter(names.iter().map(|name| Ok(Account { name, hash: &hash }))));
        }

        #[test]
        fn accepted_hashes_can_be_stored(file in r"(\PC{0,3}:\$2[a-z]\$[0-3][0-9]\$\.{50}\PC{0,4}\n){0,5}") {
            for account in parse(file.as_bytes()).into_iter().filter_map(|(_, entry)| entry.ok()) {
                prop_assert!(StoredCredential(account.hash).is_valid());
            }
        }
    }
}
