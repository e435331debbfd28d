//! Decides who wrote a store's watermark. Does no I/O.
//!
//! Revisions cannot tell two copies of a node apart, because each continues its own log. Every process therefore saves
//! a random writer id in the data directory before it uses that id in the store. An earlier copy lacks the id.

use std::cmp::Ordering;

use blobs::Watermark;
use domain::{Incarnation, NodeId};
use itertools::Itertools as _;

const WRITERS_MAX: usize = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Author {
    /// A node that this one has replaced, or one of an earlier incarnation.
    Predecessor,
    Successor,
    ThisProcess,
    /// This process, before its machine returned to a snapshot of its memory.
    ThisProcessLater,
    /// An earlier process with this data directory.
    Ancestor,
    /// A process with another copy of this data directory.
    Copy,
}

#[derive(Default)]
pub(super) struct Lineage {
    /// Oldest first. Empty if the list was lost, or never written.
    writers: Vec<u64>,
    own_writers: Vec<u64>,
    /// The highest revision that this process has tried to record.
    pub(super) attempted: u64,
}

impl Lineage {
    pub(super) fn parse(text: &str) -> Lineage {
        let writers = text.lines().map(str::parse::<u64>).try_collect().unwrap_or_default();
        Lineage { writers, ..Lineage::default() }
    }

    /// The text to save before [`Lineage::start_writer`].
    pub(super) fn encode_with(&self, writer: u64) -> String {
        self.writers.iter().chain([&writer]).tail(WRITERS_MAX).join("\n")
    }

    pub(super) fn start_writer(&mut self, writer: u64) {
        self.adopt(writer);
        self.own_writers.push(writer);
    }

    pub(super) fn writer(&self) -> Option<u64> {
        self.own_writers.last().copied()
    }

    /// Accepts a writer whose changes this node has.
    pub(super) fn adopt(&mut self, writer: u64) {
        if !self.writers.contains(&writer) {
            self.writers.push(writer);
        }
    }

    pub(super) fn author(&self, mark: &Watermark, incarnation: Incarnation, node: NodeId) -> Author {
        let is_own = self.own_writers.contains(&mark.writer);
        match (mark.incarnation, mark.node).cmp(&(incarnation, node)) {
            Ordering::Less => Author::Predecessor,
            Ordering::Greater => Author::Successor,
            Ordering::Equal if is_own && mark.revision > self.attempted => Author::ThisProcessLater,
            Ordering::Equal if is_own => Author::ThisProcess,
            Ordering::Equal if self.writers.is_empty() || self.writers.contains(&mark.writer) => Author::Ancestor,
            Ordering::Equal => Author::Copy,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARK: Watermark =
        Watermark { incarnation: Incarnation(5), node: NodeId(2), term: 1, revision: 40, writer: 7, host: 0 };

    fn author(lineage: &Lineage, mark: Watermark) -> Author {
        lineage.author(&mark, MARK.incarnation, MARK.node)
    }

    #[test]
    fn incarnation_counts_before_the_node_id() {
        let cases = [
            (4, 9, Author::Predecessor),
            (5, 1, Author::Predecessor),
            (5, 3, Author::Successor),
            (6, 0, Author::Successor),
        ];
        for (incarnation, node, expected) in cases {
            let mark = Watermark { incarnation: Incarnation(incarnation), node: NodeId(node), ..MARK };
            assert_eq!(author(&Lineage::default(), mark), expected);
        }
    }

    #[test]
    fn earlier_copy_does_not_know_the_writer() {
        let copy = Lineage::parse("6");
        assert_eq!(author(&copy, MARK), Author::Copy);
        assert_eq!(author(&Lineage::parse(&copy.encode_with(7)), MARK), Author::Ancestor);
    }

    #[test]
    fn damaged_list_raises_no_alarm() {
        assert_eq!(author(&Lineage::parse("6\n?"), MARK), Author::Ancestor);
    }

    #[test]
    fn resumed_process_finds_a_revision_that_it_never_wrote() {
        let mut lineage = Lineage { attempted: 40, ..Lineage::default() };
        lineage.start_writer(7);
        assert_eq!(author(&lineage, Watermark { revision: 39, ..MARK }), Author::ThisProcess);
        assert_eq!(author(&lineage, MARK), Author::ThisProcess);
        assert_eq!(author(&lineage, Watermark { revision: 41, ..MARK }), Author::ThisProcessLater);
    }
}
