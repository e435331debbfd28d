//! Finds the registries that no longer accept their login, also while nothing is pulled or pushed.

use std::time::Duration;

use boxed::boxed;
use futures_util::future::join_all;
use state::rows::{ImportPhase, Remote, RemoteKind};
use state::view::{Error, View};

use crate::connection::Remotes;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Long enough not to lock an account whose password has changed.
const CHECK_INTERVAL: Duration = Duration::from_mins(5);
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// An upstream, import or mirror that uses a login.
struct Login {
    kind: RemoteKind,
    name: String,
    remote: Remote,
    /// As JSON.
    settings: Vec<u8>,
}

fn logins(view: &View) -> Result<Vec<Login>, Error> {
    let mut logins = Vec::new();
    let mut add = |kind, name, remote: Remote, settings| {
        if !remote.username.is_empty() || !remote.credential_helper.is_empty() {
            logins.push(Login { kind, name, remote, settings });
        }
    };
    for row in view.upstreams()? {
        add(RemoteKind::Upstream, row.name, row.remote, row.settings);
    }
    // During a cut-over, reads fall back to the source of a paused import too.
    let is_active =
        |phase, is_paused: bool| phase == ImportPhase::Cutover || (phase == ImportPhase::Copying && !is_paused);
    for row in view.imports()?.into_iter().filter(|row| is_active(row.phase, row.is_paused)) {
        add(RemoteKind::Import, row.name, row.remote, row.settings);
    }
    for row in view.mirrors()?.into_iter().filter(|row| !row.is_paused) {
        add(RemoteKind::Mirror, row.name, row.remote, row.settings);
    }
    Ok(logins)
}

impl Remotes {
    /// The rows whose login was rejected when this node last used it.
    pub fn rejected_logins(&self, view: &View) -> Result<Vec<(RemoteKind, String)>, Error> {
        let rejected =
            logins(view)?.into_iter().filter(|login| self.client_of(login).is_some_and(|it| it.is_login_rejected()));
        Ok(rejected.map(|login| (login.kind, login.name)).collect())
    }

    /// Runs until the future is dropped. A node forgets a rejection when it restarts, so it first checks the logins
    /// that it starts with.
    #[boxed]
    pub async fn watch_logins(self) {
        let read = || self.reads.local_view().and_then(|view| logins(&view)).unwrap_or_default();
        let mut unchecked = Vec::from_iter(read().into_iter().map(|login| login.remote));
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let mut due = Vec::new();
            for login in read() {
                let Some(client) = self.client_of(&login) else { continue };
                if client.is_login_rejected() || client.is_login_doubtful() || self.should_contact(&login) {
                    let is_first = unchecked.extract_if(.., |remote| *remote == login.remote).count() > 0;
                    due.extend((is_first || client.should_check_login(CHECK_INTERVAL)).then_some(client));
                }
            }
            // Each client keeps its result.
            join_all(due.iter().map(|client| tokio::time::timeout(CHECK_TIMEOUT, client.check_login()))).await;
        }
    }

    fn client_of(&self, login: &Login) -> Option<upstream::Client> {
        self.client(&login.kind.sealing_context(&login.name), &login.remote).ok()
    }

    /// True in the `--via` region, or else on the leader.
    fn should_contact(&self, login: &Login) -> bool {
        let settings: serde_json::Value = serde_json::from_slice(&login.settings).unwrap_or_default();
        match settings["via"].as_str() {
            None | Some("") => self.reads.quorum().is_leader,
            Some(region) => self.reads.region_name().as_str() == region,
        }
    }
}
