//! The names of the objects at a backup's destination, which other programs may share.

use backup_format::layout::{self, LISTS, ListName, REPAIRED};
use backup_format::name::BackupName;

pub fn check(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    if let Some(name) = BackupName::parse(text) {
        assert_eq!(name.to_string(), text, "rotation would delete another file than the one that it read");
    }
    if let Some((list, suffix)) = ListName::split(text) {
        let written = format!("{list}{suffix}");
        assert!(written.eq_ignore_ascii_case(&format!("{LISTS}/{text}")), "{written}");
        if let Some(grace_ms) = layout::parse_grace(suffix) {
            let mark = list.grace_mark(grace_ms);
            assert_eq!(mark.strip_prefix(&list.to_string()).and_then(layout::parse_grace), Some(grace_ms));
        }
    }
    if let Some((digest, copy)) = layout::parse_numbered(text) {
        let path = layout::numbered(REPAIRED, &digest, copy);
        assert_eq!(path.split_once('/').and_then(|(_, name)| layout::parse_numbered(name)), Some((digest, copy)));
    }
}
