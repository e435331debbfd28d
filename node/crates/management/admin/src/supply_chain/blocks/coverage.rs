//! Finds the stored images that a block covers.

use std::collections::BTreeSet;

use domain::{Digest, Reference, RepositoryName};
use health::images::describe_deployments;
use state::View;
use state::command::ImageName;
use state::rows::Block;

use crate::Error;
use crate::supply_chain::scan::find::usage;
use crate::types::{FoundImage, SetBlockResponse};

const STORED_MAX: usize = 1_000;
/// The images that a plan lists before it needs consent.
const PREVIEWED_MAX: usize = 50;

/// Sorted by repository and digest.
pub(super) struct Coverage(BTreeSet<(RepositoryName, Digest)>);

impl Coverage {
    /// Lists a part only where its index is missing.
    pub(super) fn find(
        view: &View,
        root: Digest,
        parts: &BTreeSet<Digest>,
        layers: &BTreeSet<Digest>,
    ) -> Result<Coverage, Error> {
        let mut found = BTreeSet::new();
        for digest in parts.iter().chain([&root]) {
            for repository in view.repositories_with(digest)? {
                if view.manifest(&repository, digest)?.is_some() {
                    found.insert((repository, *digest));
                }
            }
        }
        for layer in layers {
            found.extend(view.manifests_with(layer)?);
        }
        let with_root = found.iter().filter(|(_, digest)| *digest == root);
        let with_root = BTreeSet::from_iter(with_root.map(|(repository, _)| repository.clone()));
        found.retain(|(repository, digest)| !(parts.contains(digest) && with_root.contains(repository)));
        Ok(Coverage(found))
    }

    /// Lists the deployed images first.
    pub(super) fn describe(&self, view: &View) -> Result<SetBlockResponse, Error> {
        let mut deployed = Vec::new();
        let mut others = Vec::new();
        for place @ (repository, digest) in &self.0 {
            if view.reporters_of(repository, digest)?.is_empty() { &mut others } else { &mut deployed }.push(place);
        }
        let mut response = SetBlockResponse {
            stored_count: self.0.len() as u64,
            deployed_count: deployed.len() as u64,
            ..SetBlockResponse::default()
        };
        for (repository, digest) in deployed.into_iter().chain(others).take(STORED_MAX) {
            response.stored.push(usage::describe(view, repository, *digest)?);
        }
        Ok(response)
    }

    /// `named`, and then one image of each other repository.
    pub(super) fn one_per_repository(&self, view: &View, named: Option<ImageName>) -> Result<Vec<ImageName>, Error> {
        let mut images = Vec::from_iter(named);
        let mut seen = BTreeSet::from_iter(images.iter().map(|(repository, _)| repository.clone()));
        for (repository, digest) in &self.0 {
            if images.len() < Block::IMAGES_MAX && seen.insert(repository.clone()) {
                let tag = view.tags_of(repository, digest, 1)?.pop();
                images.push((repository.clone(), tag.map_or(Reference::Digest(*digest), Reference::Tag)));
            }
        }
        Ok(images)
    }
}

/// One line for each of the first images.
pub(super) fn preview(response: &SetBlockResponse) -> Vec<String> {
    let line = |image: &FoundImage| {
        let mut line = format!("refuses {}@{:.19}", image.repository, image.digest);
        if !image.tags.is_empty() {
            line += &format!(" ({})", image.tags.join(", "));
        }
        if !image.deployed.is_empty() {
            line += &format!(", deployed at {}", describe_deployments(&image.deployed));
        }
        line
    };
    let mut lines = Vec::from_iter(response.stored.iter().take(PREVIEWED_MAX).map(line));
    if let more @ 1.. = response.stored_count - lines.len() as u64 {
        lines.push(format!("refuses {more} more"));
    }
    lines
}
