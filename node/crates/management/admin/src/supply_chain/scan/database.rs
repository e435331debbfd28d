//! The advisory database: the operators' settings, and the way from a moved tag to an active database.
//!
//! The tag's digest is a *candidate* until a worker has checked it. `apply` then activates or rejects it.

use boxed::boxed;
use consensus::ReadConsistency;
use domain::units::exact_duration;
use domain::{Digest, Reference, RepositoryName};
use itertools::Itertools as _;
use runtime::clock;
use scans::protocol;
use serde::Deserialize;
use state::access::{AccessControl, GROUP_PREFIX, covers, is_anonymous_grantee};
use state::command::{Command, DatabaseCheck, ScanChange};
use state::outcome::ScanRefusal;
use state::rows::{DatabaseArtifact, DatabaseCandidate, DatabaseReference, DatabaseSource};
use state::view::{Error as StateError, View};

use super::worker::{Worker, explain, parse_digest, refused};
use crate::parse::resolve_reference;
use crate::runner::RiskKind;
use crate::runner::{WarningCode, non_empty};
use crate::types::{ScanDatabase, ScanDatabaseSettings, SetScanDatabaseRequest, ShowScanDatabaseResponse};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan, Services, Settings, Write};

const GRANTS_LISTED_MAX: usize = 10;

/// The artifacts of a database whose archives are stored.
pub(super) struct Artifacts {
    pub(super) advisories: DatabaseArtifact,
    pub(super) java: Option<DatabaseArtifact>,
}

impl Artifacts {
    fn manifests(&self) -> DatabaseCandidate {
        DatabaseCandidate { advisories: self.advisories.manifest, java: self.java.as_ref().map(|java| java.manifest) }
    }

    fn into_protocol(self, generation: u64) -> protocol::Database {
        let convert = |DatabaseArtifact { repository, manifest, layer }| protocol::Artifact {
            repository: repository.to_string(),
            digest: manifest.to_string(),
            layer: layer.to_string(),
        };
        let protocol::Artifact { repository, digest, layer } = convert(self.advisories);
        protocol::Database { repository, digest, layer, generation, java: self.java.map(convert) }
    }
}

pub(super) fn references(source: &DatabaseSource) -> Vec<&DatabaseReference> {
    std::iter::once(&source.advisories).chain(&source.java).collect()
}

/// The archive in a manifest. Trivy's databases have exactly one layer.
fn only_layer(manifest: &[u8]) -> Option<Digest> {
    #[derive(Deserialize)]
    struct Manifest {
        layers: [Layer; 1],
    }
    #[derive(Deserialize)]
    struct Layer {
        digest: String,
    }
    let Manifest { layers: [layer] } = serde_json::from_slice(manifest).ok()?;
    Digest::parse(&layer.digest).ok()
}

/// What a reference of the source names now.
enum Target {
    Missing,
    NotDatabase,
    /// A cache or an import has the manifest, but not yet its layer.
    Arriving,
    Stored(DatabaseArtifact),
}

fn target(view: &View, DatabaseReference { repository, reference }: &DatabaseReference) -> Result<Target, StateError> {
    let Some(manifest) = resolve_reference(view, repository, reference)? else { return Ok(Target::Missing) };
    let Some(layer) = view.manifest_body(repository, &manifest)?.and_then(|body| only_layer(&body)) else {
        return Ok(Target::NotDatabase);
    };
    // A sparse manifest can name any blob, and every worker may download a database.
    let is_stored = view.blob_entry(repository, &layer)?.is_some_and(|link| link.present);
    if !is_stored {
        return Ok(Target::Arriving);
    }
    Ok(Target::Stored(DatabaseArtifact { repository: repository.clone(), manifest, layer }))
}

/// What the source names now, if all of it is stored.
fn current(view: &View, source: &DatabaseSource) -> Result<Option<Artifacts>, StateError> {
    let Target::Stored(advisories) = target(view, &source.advisories)? else { return Ok(None) };
    Ok(match source.java.as_ref().map(|java| target(view, java)).transpose()? {
        None => Some(Artifacts { advisories, java: None }),
        Some(Target::Stored(java)) => Some(Artifacts { advisories, java: Some(java) }),
        Some(_) => None,
    })
}

/// The database that a worker should check next.
pub(super) fn candidate(view: &View) -> Result<Option<Artifacts>, StateError> {
    match view.scan_database()?.source {
        Some(source) if view.scan_database_candidate()?.is_some() => current(view, &source),
        _ => Ok(None),
    }
}

/// A response without jobs, which names the databases that a worker needs.
pub(super) fn offer(view: &View) -> Result<protocol::Claim, StateError> {
    let row = view.scan_database()?;
    let active = row.active.map(|active| Artifacts { advisories: active.advisories, java: active.java });
    let next = candidate(view)?;
    let accepted = row.source.and_then(|source| source.accepted);
    Ok(protocol::Claim {
        database: active.map(|active| active.into_protocol(row.generation)),
        losses_accepted: next.as_ref().is_some_and(|next| Some(next.manifests()) == accepted),
        candidate: next.map(|next| next.into_protocol(row.generation + 1)),
        ..protocol::Claim::default()
    })
}

/// Activates or rejects the candidate that a worker has checked.
#[boxed]
pub async fn check(services: &Services, worker: &Worker, report: protocol::DatabaseCheck) -> Result<(), Error> {
    let checked = DatabaseCandidate {
        advisories: parse_digest(&report.digest)?,
        java: report.java.as_deref().map(parse_digest).transpose()?,
    };
    let next = {
        let view = services.metadata.local_view()?;
        // Several workers check the same candidate.
        if view.scan_database()?.active.is_some_and(|active| active.manifests() == checked) {
            return Ok(());
        }
        candidate(&view)?.filter(|next| next.manifests() == checked)
    };
    let Artifacts { advisories, java } = next.ok_or_else(|| refused(ScanRefusal::NotCandidate))?;
    let check = match (report.problem, report.built_ms) {
        (Some(problem), _) => {
            DatabaseCheck::Failed { reason: scans::document::printable(&problem, protocol::REASON_BYTES_MAX) }
        }
        (None, Some(built_ms)) => {
            DatabaseCheck::Passed { built_ms, layer: advisories.layer, java_layer: java.map(|java| java.layer) }
        }
        (None, None) => return Err(Error::invalid("the check has no result", "send `built_ms` or `problem`")),
    };
    let prefix = worker.prefixes.first().cloned().unwrap_or_default();
    worker.propose(services, ScanChange::CheckDatabase { prefix, candidate: Box::new(checked), check }).await?;
    Ok(())
}

fn parse_source(settings: &ScanDatabaseSettings) -> Result<DatabaseSource, Error> {
    policy::scanning::check(settings)?;
    let parse = |text: &str| {
        let parsed = policy::scanning::parse_artifact(text);
        parsed.map(|(repository, tag)| DatabaseReference { repository, reference: Reference::Tag(tag) })
    };
    Ok(DatabaseSource {
        advisories: parse(&settings.artifact)?,
        java: (!settings.java.is_empty()).then(|| parse(&settings.java)).transpose()?,
        max_age_ms: policy::scanning::max_age_ms(settings),
        accepted: None,
    })
}

fn options(settings: &ScanDatabaseSettings) -> Settings {
    Settings::default()
        .with_argument("artifact", &settings.artifact)
        .with("java", non_empty(&settings.java))
        .with("max-age", [exact_duration(settings.max_age_ms)])
}

/// Setting the source clears the rejection, so a worker checks the database again.
fn plan_acceptance(view: &View, digest: &str) -> Result<Plan, Error> {
    let unknown = || {
        let hint = "run `cluster-cli scan database show` to see the rejected digest";
        Error::precondition("the newest advisory database does not have this digest", hint)
    };
    let source = view.scan_database()?.source.ok_or_else(unknown)?;
    let named = current(view, &source)?.map(|artifacts| artifacts.manifests());
    let accepted = named.filter(|named| Digest::parse(digest).ok() == Some(named.advisories)).ok_or_else(unknown)?;
    let source = DatabaseSource { accepted: Some(accepted), ..source };
    let warning = "findings of the lost advisories disappear, and images that need a lost source become incomplete";
    let plan = Plan::new(Action::Accept, "the advisory database", CliCommand::new("scan database accept").arg(digest));
    let command = Command::Scan(ScanChange::SetDatabase(Some(Box::new(source))));
    Ok(plan.warn(WarningCode::Gate, [warning]).proposing(command))
}

#[boxed]
impl Mutation for SetScanDatabaseRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::SetScanDatabase)
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        if !self.accept.is_empty() {
            return plan_acceptance(context.view(), &self.accept);
        }
        let subject = "the advisory database";
        let old = describe(context.view())?.and_then(|database| database.settings);
        if self.remove {
            let warning = "without a database nothing is scanned, and gates that deny by severity refuse promotions";
            let plan = Plan::new(Action::Remove, subject, CliCommand::new("scan database remove"))
                .unchanged_if(old.is_none(), subject);
            let plan = plan.warn(WarningCode::Gate, [warning]).risk(RiskKind::EndsProtection, old.map(|_| warning));
            return Ok(plan.proposing(Command::Scan(ScanChange::SetDatabase(None))));
        }
        let new = self.settings.as_ref().ok_or_else(Error::no_change)?;
        let source = parse_source(new)?;
        let differences = options(new).diff(old.as_ref().map(options).as_ref());
        let command = options(new).append_to(CliCommand::new("scan database set").arg(&new.artifact));
        let command = command.clearing(&options(new).cleared(old.as_ref().map(options).as_ref()));
        let mut plan = Plan::new(Action::Set, subject, command).unchanged_if(differences.is_empty(), subject);
        plan.change.created = old.is_none();
        let plan = plan
            .details(differences)
            .warn(WarningCode::Gate, source_warnings(context.services(), context.view(), &source)?);
        Ok(plan.proposing(Command::Scan(ScanChange::SetDatabase(Some(Box::new(source))))))
    }

    async fn commit(&self, write: &Write, plan: &mut Plan) -> Result<u64, Error> {
        write.propose(&plan.commands).await.map_err(explain)
    }
}

#[boxed]
pub async fn show(services: &Services) -> Result<ShowScanDatabaseResponse, Error> {
    let view = services.metadata.view(ReadConsistency::Pull, None).await?;
    Ok(ShowScanDatabaseResponse { database: describe(&view)?, warnings: warnings(services, &view)? })
}

/// `None` if no database is set.
pub fn describe(view: &View) -> Result<Option<ScanDatabase>, StateError> {
    let row = view.scan_database()?;
    let Some(source) = &row.source else { return Ok(None) };
    // A rejection is history once the tag has moved on, or back.
    let named = current(view, source)?.map(|artifacts| artifacts.manifests());
    let rejected = row.rejected.as_ref().filter(|rejected| Some(rejected.candidate) == named);
    let mut rejection = rejected.map(|rejected| domain::text::escape(&rejected.reason).into_owned());
    for reference in references(source) {
        if matches!(target(view, reference)?, Target::NotDatabase) {
            rejection = Some(format!("`{reference}` is not a database, which has exactly one layer"));
        }
    }
    let now_ms = clock::wall_ms();
    let built_ms = row.active.as_ref().map(|active| active.built_ms);
    Ok(Some(ScanDatabase {
        settings: Some(ScanDatabaseSettings {
            artifact: source.advisories.to_string(),
            java: source.java.as_ref().map(ToString::to_string).unwrap_or_default(),
            max_age_ms: source.max_age_ms,
        }),
        digest: row.active.as_ref().map(|active| active.advisories.manifest.to_string()).unwrap_or_default(),
        generation: row.generation,
        built_ms,
        age_ms: built_ms.map(|built_ms| now_ms.saturating_sub(built_ms)),
        stale: row.active.is_some() && row.is_stale(now_ms),
        candidate: candidate(view)?.map(|next| next.advisories.manifest.to_string()).unwrap_or_default(),
        rejection: rejection.unwrap_or_default(),
        rejected_digest: rejected.map(|rejected| rejected.candidate.advisories.to_string()).unwrap_or_default(),
    }))
}

/// Says which artifacts are missing, and who can replace them.
pub fn warnings(services: &Services, view: &View) -> Result<Vec<String>, Error> {
    view.scan_database()?.source.map_or(Ok(Vec::new()), |source| source_warnings(services, view, &source))
}

fn source_warnings(services: &Services, view: &View, source: &DatabaseSource) -> Result<Vec<String>, Error> {
    let access = services.metadata.access()?;
    let mut warnings = Vec::new();
    for reference in references(source) {
        let takes_pushes = view.push_refusal(&reference.repository)?.is_none();
        if matches!(target(view, reference)?, Target::Missing | Target::Arriving) {
            let advice = if takes_pushes { "push or import it" } else { "if this lasts, check its upstream or import" };
            warnings.push(format!("`{reference}` is not stored in this registry yet; {advice}"));
        }
        warnings.extend(broad_push_warning(&access, &reference.repository).filter(|_| takes_pushes));
    }
    Ok(warnings.into_iter().unique().collect())
}

/// A grant is broad unless it names one account and exactly this repository.
fn broad_push_warning(access: &AccessControl, repository: &RepositoryName) -> Option<String> {
    let effect = format!("a push to `{repository}` can hide findings");
    if !access.is_login_required {
        return Some(format!("{effect}, and this registry requires no login; see `cluster-cli access require-login`"));
    }
    let name = repository.as_str();
    let mut broad = access.grants();
    broad.retain(|(prefix, grantee, grant)| {
        let is_shared = grantee.starts_with(GROUP_PREFIX) || is_anonymous_grantee(grantee);
        grant.actions.push && covers(prefix, name) && (is_shared || *prefix != name)
    });
    let describe = |(prefix, grantee, _): &(&str, &str, _)| format!("{grantee} on {}", policy::describe_prefix(prefix));
    let mut grants = broad.iter().take(GRANTS_LISTED_MAX).map(describe).join(", ");
    if broad.len() > GRANTS_LISTED_MAX {
        grants += &format!(" and {} more", broad.len() - GRANTS_LISTED_MAX);
    }
    let advice = "keep the database where only its updater may push";
    (!broad.is_empty()).then(|| format!("{effect}, and broad grants allow it: {grants}; {advice}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn database_has_exactly_one_layer() {
        let digest = Digest::Sha256([1; 32]);
        let layer = json!({ "digest": digest.to_string() });
        let find = |manifest: serde_json::Value| only_layer(manifest.to_string().as_bytes());
        assert_eq!(find(json!({ "layers": [layer] })), Some(digest));
        for manifest in [json!({ "layers": [] }), json!({ "layers": [layer, layer] }), json!({ "manifests": [layer] })]
        {
            assert_eq!(find(manifest), None);
        }
    }
}
