//! Selects the manifests to evict, least recently used first.
//!
//! A manifest becomes a candidate once every index that lists it and every image that it is attached to has been
//! selected. A blob frees its bytes with the last manifest that references it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use domain::Digest;

/// Unix time, then the use number or revision as a tie-breaker.
pub(super) type Recency = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) size: u64,
    pub(super) recency: Recency,
    /// Unused for longer than the age limit.
    pub(super) is_expired: bool,
    pub(super) is_pinned: bool,
    /// The positions of its indexes and subjects.
    pub(super) owners: Vec<usize>,
    /// Positions in [`Content::blobs`].
    pub(super) blobs: Vec<u32>,
}

/// The manifests and blobs under one rule.
#[derive(Debug, Default)]
pub(super) struct Content {
    pub(super) nodes: Vec<Node>,
    /// Size, and the number of nodes that reference the blob.
    pub(super) blobs: Vec<(u64, u64)>,
    /// The positions of the blobs that several repositories have.
    pub(super) shared: BTreeMap<Digest, u32>,
}

impl Content {
    pub(super) fn bytes(&self) -> u64 {
        self.nodes.iter().map(|node| node.size).chain(self.blobs.iter().map(|(size, _)| *size)).sum()
    }

    /// Keeps the most recently used image even if it exceeds the size limit alone, because its pull or push may still
    /// be running.
    fn pin_newest(&mut self) {
        let newest = |nodes: &[Node], among: Vec<usize>| among.into_iter().max_by_key(|at| nodes[*at].recency);
        let mut next = newest(&self.nodes, (0..self.nodes.len()).collect());
        while let Some(at) = next.filter(|at| !self.nodes[*at].is_pinned && !self.nodes[*at].is_expired) {
            self.nodes[at].is_pinned = true;
            next = newest(&self.nodes, self.nodes[at].owners.clone());
        }
    }

    /// Returns the positions of the nodes to evict, owners first.
    pub(super) fn select(mut self, bytes_max: u64) -> Vec<usize> {
        self.pin_newest();
        let (mut bytes, nodes) = (self.bytes(), &self.nodes);
        let mut owned = vec![Vec::new(); nodes.len()];
        for (at, node) in nodes.iter().enumerate() {
            node.owners.iter().for_each(|owner| owned[*owner].push(at));
        }
        let mut owners_left: Vec<usize> = nodes.iter().map(|node| node.owners.len()).collect();
        let entry = |at: usize| Reverse((!nodes[at].is_expired, nodes[at].recency, at));
        let mut candidates: BinaryHeap<_> = (0..nodes.len()).filter(|at| owners_left[*at] == 0).map(entry).collect();
        let (mut selected, mut evicted_through) = (Vec::new(), Recency::default());
        while let Some(Reverse((_, _, at))) = candidates.pop() {
            let node = &nodes[at];
            // The remaining platforms of an evicted index go too, unless they were used after it.
            let is_leftover = !node.owners.is_empty() && node.recency <= evicted_through;
            if node.is_pinned || (bytes <= bytes_max && !node.is_expired && !is_leftover) {
                continue;
            }
            if !node.is_expired {
                evicted_through = evicted_through.max(node.recency);
            }
            selected.push(at);
            bytes -= node.size;
            for blob in &node.blobs {
                let (size, references) = &mut self.blobs[*blob as usize];
                *references -= 1;
                bytes -= if *references == 0 { *size } else { 0 };
            }
            for &part in &owned[at] {
                owners_left[part] -= 1;
                candidates.extend((owners_left[part] == 0).then(|| entry(part)));
            }
        }
        selected
    }
}
