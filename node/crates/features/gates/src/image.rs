//! The image that a gate examines, together with one view of the state.

use std::sync::Arc;

use domain::{Digest, RepositoryName};
use registry::ReadFault;
use registry::read::blocking;
use state::command::{Evidence, PutManifest};
use state::view::{self, GatePurpose, GateQuery, MissingFacts, View};

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct Image {
    pub(crate) view: View,
    pub(crate) repository: RepositoryName,
    pub(crate) digest: Digest,
    /// The push of the image, which may not be stored yet.
    put: Option<Arc<PutManifest>>,
}

impl Image {
    pub(crate) fn stored(view: View, repository: &RepositoryName, digest: Digest) -> Image {
        Image { view, repository: repository.clone(), digest, put: None }
    }

    pub(crate) fn pushed(view: View, put: &PutManifest) -> Image {
        Image { put: Some(Arc::new(put.clone())), ..Image::stored(view, &put.repository, put.digest) }
    }

    pub(crate) fn query<'a>(&'a self, purpose: GatePurpose<'a>, evidence: &'a Evidence) -> GateQuery<'a> {
        GateQuery { repository: &self.repository, digest: self.digest, purpose, evidence, put: self.put.as_deref() }
    }

    pub(crate) fn missing_facts(&self) -> Result<MissingFacts, view::Error> {
        self.view.missing_facts(&self.query(GatePurpose::Promotion(None), Evidence::NONE))
    }

    /// True while the leader may still record facts about the image.
    pub(crate) fn is_check_due(&self) -> Result<bool, view::Error> {
        Ok(self.view.is_gate_check_queued(&self.repository, &self.digest)?
            || self.view.gates_of(&self.repository)?.iter().any(|(_, row)| row.pass_due.is_some()))
    }

    /// The signers that the repository's gates name, sorted.
    pub(crate) fn signers(&self) -> Result<Vec<String>, view::Error> {
        let gates = self.view.gates_of(&self.repository)?;
        let mut names: Vec<String> = gates.into_iter().flat_map(|(_, row)| row.gate.signed_by).collect();
        names.sort();
        names.dedup();
        Ok(names)
    }

    /// Runs `read` on the blocking thread pool, because a verdict can parse every manifest of an index.
    pub(crate) async fn read<T, F>(&self, read: F) -> Result<T, ReadFault>
    where
        T: Send + 'static,
        F: FnOnce(&Image) -> Result<T, view::Error> + Send + 'static,
    {
        let image = self.clone();
        Ok(blocking(move || read(&image)).await??)
    }
}
