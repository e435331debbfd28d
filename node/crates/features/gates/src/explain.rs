//! Explains an image's verdicts to users. This writes nothing.

use std::time::Duration;

use boxed::boxed;
use domain::{Digest, RepositoryName, Tag};
use registry::ReadFault;
use runtime::clock;
use state::command::Evidence;
use state::rows::Gate;
use state::view::{GatePurpose, GateQuery, Verdict, View};

use crate::Gates;
use crate::evidence::{Extent, Gathered, SignatureCheck};
use crate::image::Image;
use crate::layers::{self, Position};

#[derive(Clone, Debug, Default)]
pub struct Explanation {
    pub promotion: Verdict,
    pub pull: Verdict,
    /// Checked against the signers of the gates that cover the repository.
    pub signatures: Vec<SignatureCheck>,
    /// What could not be examined.
    pub problems: Vec<String>,
}

impl Gates {
    /// Verifies signatures and assesses findings now, within `wait`. Without `tag`, every gate counts as guarding it.
    /// The caller must have authorized the read.
    #[boxed]
    pub async fn explain(
        &self,
        view: &View,
        repository: &RepositoryName,
        digest: Digest,
        tag: Option<&Tag>,
        wait: Duration,
    ) -> Result<Explanation, ReadFault> {
        if view.gates_of(repository)?.is_empty() {
            return Ok(Explanation::default());
        }
        let deadline = clock::now() + wait;
        let image = Image::stored(view.clone(), repository, digest);
        let page = image.read(|image| layers::page(image, Position::default())).await?;
        let signers = image.signers()?;
        let mut gathered = Box::pin(self.verify(&image, page, signers, Extent::WholePage, deadline)).await?;
        let missing = image.read(Image::missing_facts).await?;
        Box::pin(self.assess(&image, missing.assessments, deadline, &mut gathered)).await?;
        let Gathered { evidence, checks: mut signatures, next, mut problems } = gathered;
        if next.is_some() {
            let shown = signatures.len();
            problems.push(format!("only {shown} signatures are shown; the others are verified in the background"));
        }
        for (signer, fact) in view.verified_signers(repository, &digest)? {
            if !signatures.iter().any(|check| check.signers.contains(&signer)) {
                let recorded = SignatureCheck { manifest: fact.manifest, signers: vec![signer], reason: String::new() };
                signatures.insert(0, recorded);
            }
        }
        let tag = tag.cloned();
        let verdicts = image.read(move |image| {
            let promotion = image.view.verdict(&image.query(GatePurpose::Promotion(tag.as_ref()), &evidence))?;
            Ok((promotion, image.view.verdict(&image.query(GatePurpose::Pull(tag.as_ref()), &evidence))?))
        });
        let (promotion, pull) = verdicts.await?;
        let pull = Box::pin(self.unmask(view, pull)).await?;
        Ok(Explanation { promotion, pull, signatures, problems })
    }

    /// The verdict on a stored image if `gate` were the only gate. Also returns false if some facts could not be
    /// gathered within `wait`.
    #[boxed]
    pub async fn preview(
        &self,
        view: &View,
        prefix: &str,
        gate: &Gate,
        query: GateQuery<'_>,
        wait: Duration,
    ) -> Result<(Verdict, bool), ReadFault> {
        let deadline = clock::now() + wait;
        let image = Image::stored(view.clone(), query.repository, query.digest);
        let proposed = gate.clone();
        let missing = image.read(move |image| {
            image.view.missing_facts_under(&proposed, &image.query(GatePurpose::Promotion(None), Evidence::NONE))
        });
        let missing = missing.await?;
        let gathered = Box::pin(self.gather(&image, missing, Position::default(), deadline)).await?;
        let is_complete = gathered.is_complete();
        let prefix = prefix.to_owned();
        let gate = gate.clone();
        let (GatePurpose::Promotion(tag) | GatePurpose::Pull(tag)) = query.purpose;
        let tag = tag.cloned();
        let is_pull = matches!(query.purpose, GatePurpose::Pull(_));
        let verdict = image.read(move |image| {
            let purpose = if is_pull { GatePurpose::Pull(tag.as_ref()) } else { GatePurpose::Promotion(tag.as_ref()) };
            image.view.verdict_under(&prefix, &gate, &image.query(purpose, &gathered.evidence))
        });
        Ok((verdict.await?, is_complete))
    }
}
