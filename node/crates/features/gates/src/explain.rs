//! Explains an image's verdicts to users. This writes nothing.

use std::time::Duration;

use boxed::boxed;
use domain::{Digest, RepositoryName, Tag};
use registry::ReadFault;
use runtime::clock;
use state::command::Evidence;
use state::rows::Gate;
use state::view::{self, GatePurpose, GateQuery, Verdict, View};

use crate::Gates;
use crate::evidence::{Extent, Gathered, SignatureCheck};
use crate::image::Image;
use crate::layers::{self, Position};
use crate::promotion::Review;
use crate::pull::add_platform;

#[derive(Clone, Debug, Default)]
pub struct Explanation {
    pub promotion: Verdict,
    /// A push would get 503, because signatures or findings cannot be examined now.
    pub is_undecided: bool,
    pub pull: Verdict,
    /// The cluster time of the verdicts.
    pub now_ms: u64,
    /// Checked against the signers of the gates that cover the repository.
    pub signatures: Vec<SignatureCheck>,
    /// What could not be examined, and what limits the verdicts.
    pub problems: Vec<String>,
}

fn cache_note(image: &Image, pull: &Verdict) -> Result<Option<&'static str>, view::Error> {
    if pull.gates.is_empty() {
        return Ok(Some("the tags of a cache follow its upstream, so only a gate on pulls applies"));
    }
    let index = image.view.verdict(&image.query(GatePurpose::Pull(None), Evidence::NONE))?;
    let is_partly_refused = index.is_allowed() && index.exemption.is_none() && !pull.is_allowed();
    Ok(is_partly_refused.then_some("only the named platforms are refused; a cache serves the index and the others"))
}

impl Gates {
    /// Verifies signatures and assesses findings now, within `wait`. Without `tag`, every gate counts as guarding it.
    /// The pull is by `pulled_tag`, or else by the digest. The caller must have authorized the read.
    #[boxed]
    pub async fn explain(
        &self,
        view: &View,
        repository: &RepositoryName,
        digest: Digest,
        pulled_tag: Option<&Tag>,
        tag: Option<&Tag>,
        wait: Duration,
    ) -> Result<Explanation, ReadFault> {
        let image = Image::stored(view.clone(), repository, digest);
        if view.gates_of(repository)?.is_empty() || view.block_of(repository, &digest)?.is_some() {
            let pull = view.verdict(&image.query(GatePurpose::Promotion(None), Evidence::NONE))?;
            return Ok(Explanation { promotion: pull.clone(), pull, ..Explanation::default() });
        }
        let deadline = clock::now() + wait;
        let pull = Box::pin(self.whole_pull_verdict(image.clone(), pulled_tag, clock::now() + wait / 2)).await?;
        let page = image.read(|image| layers::page(image, Position::default())).await?;
        let signers = image.signers()?;
        let mut gathered = Box::pin(self.verify(&image, page, signers, Extent::WholePage, deadline)).await?;
        let is_verified = gathered.is_complete();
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
        let now_ms = view.cluster_time_ms()?;
        let mut explanation = Explanation { pull, now_ms, signatures, problems, ..Explanation::default() };
        let explained = image.read(move |image| {
            let Image { view, repository, digest, .. } = image;
            let query = image.query(GatePurpose::Promotion(tag.as_ref()), &evidence);
            let verdict = view.verdict(&query)?;
            let current = tag.as_ref().map(|tag| view.tag(repository, tag)).transpose()?.flatten();
            match verdict.denial(&query) {
                _ if view.upstream_of(repository)?.is_some() => {
                    explanation.problems.extend(cache_note(image, &explanation.pull)?.map(str::to_owned));
                }
                Some(denial) if current.is_some_and(|row| row.digest == *digest) => {
                    explanation.problems.push(format!("the tag already points to the image; otherwise, {denial}"));
                }
                denial => {
                    let review = denial.map(|denial| Review::new(image, denial, is_verified)).transpose()?;
                    explanation.is_undecided = review.is_some_and(|review| review.is_undecided());
                    explanation.promotion = verdict;
                }
            }
            Ok(explanation)
        });
        explained.await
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
            let query = image.query(purpose, &gathered.evidence);
            let mut verdict = image.view.verdict_under(&prefix, &gate, &query)?;
            let platforms = image.view.cached_platforms(&image.repository, &image.digest)?;
            for digest in platforms.into_iter().filter(|_| is_pull) {
                add_platform(&mut verdict, image.view.verdict_under(&prefix, &gate, &GateQuery { digest, ..query })?);
            }
            Ok(verdict)
        });
        Ok((verdict.await?, is_complete))
    }
}
