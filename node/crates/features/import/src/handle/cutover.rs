//! Starts a cut-over, and says what would break if DNS were switched now.

use std::collections::BTreeSet;

use consensus::Origin;
use domain::RepositoryName;
use proto::admin::{ChangeRemoteResponse, RemoteConnection};
use remotes::OperationError;
use state::access::{ALL_CLIENTS, AccessControl, GROUP_PREFIX, covers};
use state::command::RemoteChange;
use state::rows::{ImportJob, ImportPhase, Policy, Principal, RemoteKind};
use state::{View, view};

use super::{Handle, set_job};
use crate::job::Job;
use crate::services::is_storage;
use crate::source::{REPOSITORIES_MAX, SourceKind};

impl Handle {
    pub(super) async fn cut_over(
        &self,
        mut origin: Origin,
        mut job: Job,
        url: String,
    ) -> Result<ChangeRemoteResponse, OperationError> {
        let name = job.row.name.clone();
        let before = job.row.remote.url.clone();
        let row = job.row.clone();
        let grant_warning = self.services.scan(move |view| check_grants(view, &row)).await?;
        if !url.is_empty() {
            if job.settings.kind != SourceKind::Registry {
                let hint = format!(
                    "first switch it to the registry with `cluster-cli import start {name} --from URL --replace`"
                );
                return Err(OperationError::invalid("--source-url needs an import that reads a registry", hint));
            }
            let context = RemoteKind::Import.sealing_context(&name);
            let mut spec = RemoteConnection { url, ..self.services.remotes.spec(&context, &job.row.remote)? };
            // A token service on the registry's own host moves with it.
            if host(&spec.realm) == host(&before) {
                spec.realm.clear();
            }
            job.row.remote = self.services.remotes.prepare(&context, spec).await?;
            self.services.propose(origin.clone(), set_job(&job)).await?;
            origin.condition = None;
        }
        let change = RemoteChange::SetImportPhase { name, phase: ImportPhase::Cutover };
        let revision = self.services.propose(origin, change).await?.0;
        let mut warnings = source_warnings(&job, &before);
        warnings.extend(grant_warning);
        Ok(ChangeRemoteResponse { revision, warnings })
    }
}

fn host(url: &str) -> &str {
    url.split('/').nth(2).unwrap_or_default()
}

fn source_warnings(job: &Job, url_before: &str) -> Vec<String> {
    let (name, remote, old_host) = (&job.row.name, &job.row.remote, host(url_before));
    let mut warnings = Vec::new();
    if is_storage(&remote.url) {
        warnings.push("reads cannot fall back to a directory or bucket, so only copied images can be pulled".into());
    } else if host(&remote.url) == old_host {
        warnings.push(format!(
            "reads fall back to {old_host}; if that name will move to this registry, first run `cluster-cli import \
             cutover {name} --source-url URL` with a second name for the source"
        ));
    } else if host(&remote.realm) == old_host {
        warnings.push(format!(
            "the source's token service is still at {old_host}; move it to the second name before you switch DNS"
        ));
    }
    warnings.extend(job.tags_warning());
    if job.progress.passes == 0 || job.progress.counts.failed > 0 {
        warnings.push(format!("not all images are copied yet; see `cluster-cli import status {name}`"));
    }
    warnings
}

fn check_grants(view: &View, job: &ImportJob) -> Result<Option<String>, view::Error> {
    Ok(grant_warning(&view.access()?, &view.import_repositories(job, REPOSITORIES_MAX)?, &job.names.prefix))
}

/// Importing an account grants it nothing. It is known by its bcrypt hash, until its first login replaces that.
fn grant_warning(access: &AccessControl, repositories: &[RepositoryName], job_prefix: &str) -> Option<String> {
    let prefixes: BTreeSet<&str> = repositories.iter().flat_map(|name| Policy::prefixes(name.as_str())).collect();
    let mut grants = access.grants();
    grants.retain(|(prefix, _, _)| {
        let overlaps_job = covers(prefix, job_prefix) || covers(job_prefix, prefix);
        if repositories.is_empty() { overlaps_job } else { prefixes.contains(prefix) }
    });
    // With a public repository alone, the accounts can no longer push.
    let beyond_public = grants.iter().filter(|(_, grantee, grant)| *grantee != ALL_CLIENTS || grant.actions.push);
    let grantees: BTreeSet<&str> = beyond_public.map(|(_, grantee, _)| *grantee).collect();
    let has_grant = |account: &Principal| {
        grantees.contains(ALL_CLIENTS)
            || grantees.contains(account.name.as_str())
            || account.all_groups().any(|group| grantees.contains(format!("{GROUP_PREFIX}{group}").as_str()))
    };
    let mut accounts = access.principals();
    let has_accounts = !accounts.is_empty();
    accounts.retain(|account| Principal::is_bcrypt(&account.credential));
    let subject = match accounts.first() {
        Some(first) if !accounts.iter().copied().any(has_grant) => {
            format!("no imported account, such as `{}`,", first.name)
        }
        None if grants.is_empty() && (has_accounts || access.is_login_required) => "no account".to_owned(),
        _ => return None,
    };
    let effect = if access.is_login_required { "after you switch DNS" } else { "once login is required" };
    Some(format!(
        "{subject} has a grant for the imported repositories, so clients are refused {effect}; run `cluster-cli grant \
         ACCOUNT push PREFIX`"
    ))
}
