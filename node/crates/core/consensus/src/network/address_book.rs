//! Saves the peers' addresses outside the state file, so that a node with an unreadable state can still fetch theirs.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use domain::NodeId;

const FILE_NAME: &str = "peers";
const HEADER: &str = "longshore peers 1";

/// Durably writes the addresses if they have changed. Blocking.
pub(crate) fn write(data: &Path, addresses: &BTreeMap<NodeId, String>) -> io::Result<()> {
    if read(data) == *addresses {
        return Ok(());
    }
    let lines: String = addresses.iter().map(|(node, address)| format!("{node} = {address}\n")).collect();
    atomic_file::write(&data.join(FILE_NAME), format!("{HEADER}\n{lines}"))
}

/// Returns the saved addresses, or an empty map if the file is missing or unreadable.
pub(crate) fn read(data: &Path) -> BTreeMap<NodeId, String> {
    let text = std::fs::read_to_string(data.join(FILE_NAME)).unwrap_or_default();
    let Some(lines) = text.strip_prefix(HEADER) else { return BTreeMap::new() };
    let address = |line: &str| {
        let (node, address) = line.split_once(" = ")?;
        Some((NodeId(node.parse().ok()?), address.to_owned()))
    };
    lines.lines().filter_map(address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_book_round_trips() {
        let dir = tempfile::tempdir().expect("a folder");
        assert_eq!(read(dir.path()), BTreeMap::new());
        for port in [7000, 7001] {
            let addresses =
                BTreeMap::from([(NodeId(1), format!("[::1]:{port}")), (NodeId(12), "tokyo:7000".to_owned())]);
            write(dir.path(), &addresses).expect("write succeeds");
            assert_eq!(read(dir.path()), addresses);
        }
        std::fs::write(dir.path().join(FILE_NAME), "something else\n1 = here\n").expect("write succeeds");
        assert_eq!(read(dir.path()), BTreeMap::new());
    }
}
