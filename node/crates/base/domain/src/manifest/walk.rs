//! A bounded walk over the manifests of an image. The caller fetches each one and decides what to store.
//!
//! The walk is depth first, and finishes a manifest after its children. That is the order of a push.

use std::collections::HashSet;

use super::{Child, index_entries, supported_type};
use crate::Digest;
use crate::media_type::is_schema1;

/// A manifest's children, by what their descriptors say they are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parts {
    /// Includes index entries without a media type.
    pub manifests: Vec<Child>,
    /// Includes the layers that a BuildKit cache lists in an index.
    pub blobs: Vec<Child>,
}

impl Parts {
    /// Classifies the `children` that were parsed from `body`.
    pub fn classify(children: Vec<Child>, body: &[u8]) -> Parts {
        let is_index = children.iter().any(|child| child.may_be_manifest);
        let mut layers = if is_index { index_entries(body) } else { Vec::new() };
        layers.retain(|entry| !is_manifest_type(&entry.media_type));
        let layers: HashSet<Digest> = layers.iter().map(|entry| entry.digest).collect();
        let (manifests, blobs) = children.into_iter().partition(|child| is_index && !layers.contains(&child.digest));
        Parts { manifests, blobs }
    }
}

fn is_manifest_type(media_type: &str) -> bool {
    media_type.is_empty() || is_schema1(media_type) || supported_type(media_type).is_ok()
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Levels of indexes above a manifest.
    pub depth: usize,
    /// Child manifests, and whatever else the caller [counts](Walk::count).
    pub manifests: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitExceeded {
    #[error("its indexes are nested more than {0} levels deep")]
    Depth(usize),
    #[error("it has more than {0} child manifests and referrers")]
    Manifests(usize),
}

#[derive(Debug, PartialEq, Eq)]
pub enum Visit<T> {
    /// A child of the [current](Walk::current) manifest. Fetch and [open](Walk::open) it, or do nothing to skip it.
    Child(Child),
    /// An opened manifest that has no children left. Its parent is now the current manifest.
    Finished(T),
}

/// `T` is what the caller keeps for each open manifest.
pub struct Walk<T> {
    limits: Limits,
    /// From the root to the current manifest, each with its remaining children.
    path: Vec<(T, std::vec::IntoIter<Child>)>,
    complete: HashSet<Digest>,
    visits: usize,
}

impl<T> Walk<T> {
    pub fn new(limits: Limits) -> Walk<T> {
        Walk { limits, path: Vec::new(), complete: HashSet::new(), visits: 0 }
    }

    /// Makes a root or the latest child the current manifest.
    pub fn open(&mut self, manifest: T, children: Vec<Child>) {
        self.path.push((manifest, children.into_iter()));
    }

    /// `None` once the root is finished. A child beyond a limit is an error, and the walk can continue after it.
    pub fn advance(&mut self) -> Option<Result<Visit<T>, LimitExceeded>> {
        let (_, children) = self.path.last_mut()?;
        let Some(child) = children.find(|child| !self.complete.contains(&child.digest)) else {
            return self.path.pop().map(|(manifest, _)| Ok(Visit::Finished(manifest)));
        };
        if self.path.len() > self.limits.depth {
            return Some(Err(LimitExceeded::Depth(self.limits.depth)));
        }
        Some(self.count().map(|()| Visit::Child(child)))
    }

    pub fn current(&mut self) -> Option<&mut T> {
        self.path.last_mut().map(|(manifest, _)| manifest)
    }

    /// Finishes the current manifest without visiting its other children.
    pub fn skip_children(&mut self) {
        if let Some((_, children)) = self.path.last_mut() {
            *children = Vec::new().into_iter();
        }
    }

    /// Skips this manifest wherever else it is listed. One that has failed is visited again for each parent.
    pub fn mark_complete(&mut self, digest: Digest) {
        self.complete.insert(digest);
    }

    /// Counts one manifest towards the limit.
    pub fn count(&mut self) -> Result<(), LimitExceeded> {
        self.visits += 1;
        if self.is_exhausted() { Err(LimitExceeded::Manifests(self.limits.manifests)) } else { Ok(()) }
    }

    pub fn is_exhausted(&self) -> bool {
        self.visits > self.limits.manifests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn child(number: usize) -> Child {
        let digest = Digest::parse(&format!("sha256:{number:064x}")).unwrap();
        Child { digest, size: number as u64, is_external: false, may_be_manifest: true }
    }

    /// The manifests in the order in which they finish. `children[n]` belong to manifest `n`, and 0 is the root.
    fn order(children: &[&[usize]], depth: usize, manifests: usize) -> Result<Vec<usize>, LimitExceeded> {
        let children_of = |number: usize| children[number].iter().copied().map(child).collect();
        let mut walk = Walk::new(Limits { depth, manifests });
        let mut finished = Vec::new();
        walk.open(0, children_of(0));
        while let Some(visit) = walk.advance() {
            match visit? {
                Visit::Child(child) => walk.open(child.size as usize, children_of(child.size as usize)),
                Visit::Finished(number) => {
                    walk.mark_complete(child(number).digest);
                    finished.push(number);
                }
            }
        }
        Ok(finished)
    }

    const DIAMOND: &[&[usize]] = &[&[1, 2], &[3], &[3], &[]];

    #[test]
    fn children_finish_first_and_only_once() {
        assert_eq!(order(DIAMOND, 2, 3), Ok(vec![3, 1, 2, 0]));
    }

    #[test]
    fn limits_are_exact() {
        assert_eq!(order(DIAMOND, 1, 3), Err(LimitExceeded::Depth(1)));
        assert_eq!(order(DIAMOND, 2, 2), Err(LimitExceeded::Manifests(2)));
    }
}
