//! Adds, replaces and removes upstreams.

use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, WatchTopic};
use domain::text::escape;
use domain::{RegionName, RepositoryName};
use proto::admin::{
    AddUpstreamRequest, ChangeRemoteResponse, RemoteConnection, RemoteSummary, RemoveUpstreamRequest, UpstreamSettings,
};
use remotes::OperationError;
use state::command::{Command, RemoteChange};
use state::rows::{MemberState, RemoteKind, Upstream};
use state::{View, view};

use super::Handle;
use crate::reach::{INCLUDE_HINT, Reach};
use crate::settings::{Settings, eviction_limits};

/// How long `remove` waits for the cached images to be deleted.
const PURGE_WAIT: Duration = Duration::from_secs(5);

impl Handle {
    /// The row that [`Handle::add`] would store, apart from a new connection.
    pub fn planned_row(view: &View, request: AddUpstreamRequest) -> Result<Upstream, OperationError> {
        build_row(view, request.name, &request.settings.unwrap_or_default(), request.replace)
    }

    /// What the upstream serves now, if it exists, and after [`Handle::add`].
    pub fn planned_reach(view: &View, request: &AddUpstreamRequest) -> Result<(Option<Reach>, Reach), view::Error> {
        let before = view.upstream(&request.name)?.map(|row| Reach {
            remote: remotes::summary(&row.remote),
            settings: Settings::decode(&row.settings).into_message(&row),
        });
        let remote = match request.connection.clone() {
            Some(RemoteConnection { url, username, credential_helper, .. }) => {
                RemoteSummary { url, username, credential_helper, ..RemoteSummary::default() }
            }
            None => before.as_ref().map(|before| before.remote.clone()).unwrap_or_default(),
        };
        Ok((before, Reach { remote, settings: request.settings.clone().unwrap_or_default() }))
    }

    #[boxed]
    pub async fn add(
        &self,
        origin: Origin,
        request: AddUpstreamRequest,
    ) -> Result<ChangeRemoteResponse, OperationError> {
        let view = self.reads.view(remotes::consistency_for(&origin), None).await?;
        let (before, after) = Handle::planned_reach(&view, &request)?;
        let AddUpstreamRequest { name, connection, settings, replace, .. } = request;
        let mut row = build_row(&view, name, &settings.unwrap_or_default(), replace)?;
        drop(view);
        if after.lacks_include(before.as_ref()) {
            let message = format!("upstream `{}` would serve every private image that its login can read", row.name);
            return Err(OperationError::invalid(message, INCLUDE_HINT));
        }
        let set = |row: &Upstream| Command::Remote(RemoteChange::SetUpstream(Box::new(row.clone())));
        if connection.is_some() || row.remote.url.is_empty() {
            let mut spec = connection.unwrap_or_default();
            spec.url = choose_url(&row.name, &spec.url, &row.remote.url)?;
            // Nothing is sent to the upstream for a request that would be refused anyway.
            self.writes.propose(Origin { is_dry_run: true, ..origin.clone() }, set(&row)).await?;
            row.remote = self.remotes.prepare(&RemoteKind::Upstream.sealing_context(&row.name), spec).await?;
        }
        let revision = self.writes.propose(origin, set(&row)).await?.revision.0;
        Ok(ChangeRemoteResponse { revision, warnings: Vec::new() })
    }

    #[boxed]
    pub async fn remove(
        &self,
        origin: Origin,
        request: RemoveUpstreamRequest,
    ) -> Result<ChangeRemoteResponse, OperationError> {
        let RemoveUpstreamRequest { name, keep_images } = request;
        let row = self.reads.view(remotes::consistency_for(&origin), None).await?.upstream(&name)?;
        let row =
            row.ok_or_else(|| OperationError::NotFound(format!("upstream `{:.128}` not found", escape(&name))))?;
        let mut applied = self.reads.watch(WatchTopic::Applied);
        let command = Command::Remote(RemoteChange::RemoveUpstream { name, purge: !keep_images });
        let revision = self.writes.propose(origin, command).await?.revision.0;
        let is_purging = || self.reads.local_view().and_then(|view| view.is_purging(&row.prefix)).unwrap_or(false);
        let purged = async { while is_purging() && applied.changed().await.is_ok() {} };
        let timed_out = tokio::time::timeout(PURGE_WAIT, purged).await.err();
        let warning =
            timed_out.map(|_| format!("the images under `{}` are being deleted in the background", row.prefix));
        Ok(ChangeRemoteResponse { revision, warnings: warning.into_iter().collect() })
    }
}

/// The row with the new settings, and with the stored connection if there is one.
fn build_row(view: &View, name: String, given: &UpstreamSettings, replace: bool) -> Result<Upstream, OperationError> {
    let settings = Settings::from_message(given)?;
    if let Some(region) = &settings.via {
        check_region(view, region)?;
    }
    let mut row = match view.upstream(&name)? {
        Some(row) if replace => row,
        Some(_) => {
            return Err(OperationError::Conflict(format!("upstream `{name}` already exists; --replace changes it")));
        }
        None => Upstream { prefix: name.replace(':', "-"), name, ..Upstream::default() },
    };
    if !given.prefix.is_empty() {
        row.prefix = given.prefix.trim_matches('/').to_owned();
        let hint = "use a repository path such as `docker.io` or `cache/quay`";
        RepositoryName::parse(&row.prefix)
            .map_err(|error| OperationError::invalid(format!("invalid --prefix: {error}"), hint))?;
    }
    Ok(Upstream { settings: settings.encode(), limits: eviction_limits(given), ..row })
}

fn check_region(view: &View, name: &str) -> Result<(), OperationError> {
    let usable =
        view.regions()?.into_iter().filter(|region| !region.is_witness() && region.state() != MemberState::Leaving);
    let usable: Vec<RegionName> = usable.map(|region| region.name).collect();
    let usable: Vec<&str> = usable.iter().map(RegionName::as_str).collect();
    if usable.contains(&name) {
        return Ok(());
    }
    let message = format!("--via `{:.64}` is not a region that stores blobs", escape(name));
    Err(OperationError::invalid(message, format!("use one of: {}", usable.join(", "))))
}

fn choose_url(name: &str, given: &str, stored: &str) -> Result<String, OperationError> {
    let url = [given, stored].into_iter().find(|url| !url.is_empty()).or(upstream::well_known_url(name));
    url.map(str::to_owned).ok_or_else(|| {
        let message = format!("`{:.128}` has no well-known address", escape(name));
        OperationError::invalid(message, "give the address with --url, such as --url https://registry.example.com")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn well_known_address_is_the_last_resort() {
        let url = |given, stored| choose_url("docker.io", given, stored).ok();
        assert_eq!(url("given", "stored").as_deref(), Some("given"));
        assert_eq!(url("", "stored").as_deref(), Some("stored"));
        assert_eq!(url("", "").as_deref(), upstream::well_known_url("docker.io"));
        assert!(choose_url("vendor", "", "").is_err());
    }
}
