//! The content of a multipart upload's marker file. No I/O.

use std::collections::BTreeSet;

use itertools::Itertools as _;
use object_store::MultipartId;

const ID_PREFIX: &str = "upload ";
const REPLACED_PREFIX: &str = "replaced ";
const UNCONFIRMED: &str = "unconfirmed";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Marker {
    /// `<digest> <size>`, from the time when the pointer object may exist.
    pub(super) replica: Option<String>,
    /// The latest upload of this key. If there is an object, it comes from this upload.
    pub(super) id: Option<MultipartId>,
    /// The parts that an abandoned request has stored. It may have had other bytes.
    pub(super) replaced: BTreeSet<usize>,
    /// A completion was sent and not refused, so it has created the object or still may.
    pub(super) is_unconfirmed: bool,
}

impl Marker {
    /// An unknown first line counts as a replica, so that a damaged marker deletes nothing.
    pub(super) fn parse(text: &str) -> Marker {
        let field = |prefix| text.lines().find_map(|line| line.strip_prefix(prefix));
        let replaced = field(REPLACED_PREFIX).unwrap_or_default().split(' ');
        Marker {
            replica: text.lines().next().filter(|line| !line.starts_with(ID_PREFIX)).map(str::to_owned),
            id: field(ID_PREFIX).map(str::to_owned),
            replaced: replaced.filter_map(|number| number.parse().ok()).collect(),
            is_unconfirmed: text.lines().any(|line| line == UNCONFIRMED),
        }
    }

    pub(super) fn encode(&self) -> String {
        let lines = [
            self.replica.clone(),
            self.id.as_ref().map(|id| format!("{ID_PREFIX}{id}")),
            (!self.replaced.is_empty()).then(|| format!("{REPLACED_PREFIX}{}", self.replaced.iter().join(" "))),
            self.is_unconfirmed.then(|| UNCONFIRMED.to_owned()),
        ];
        lines.into_iter().flatten().map(|line| line + "\n").collect()
    }

    /// Forgets what concerns an earlier upload of the same key.
    pub(super) fn for_upload(self, id: &MultipartId) -> Marker {
        if self.id.as_ref() == Some(id) {
            return self;
        }
        Marker { replica: self.replica, id: Some(id.clone()), ..Marker::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_is_stable_and_earlier_markers_stay_readable() {
        let named = Marker { replica: Some("sha256:ab 7".into()), ..Marker::default() };
        let started = Marker { id: Some("a b".into()), ..Marker::default() };
        let full = Marker { id: started.id.clone(), replaced: [0, 12].into(), is_unconfirmed: true, ..named.clone() };
        for (text, marker) in [
            ("", Marker::default()),
            ("upload a b\n", started),
            ("sha256:ab 7\n", named),
            ("sha256:ab 7\nupload a b\nreplaced 0 12\nunconfirmed\n", full),
        ] {
            assert_eq!((Marker::parse(text), marker.encode().as_str()), (marker.clone(), text));
        }
    }
}
