//! Compares a connection with the stored one, so that repeating a request changes nothing.

use std::collections::BTreeSet;

use domain::Network;
use remotes::Remotes;
use state::View;
use state::rows::{Remote, RemoteKind};

use crate::types::{CheckSettingResponse, RemoteConnection};
use crate::{Error, Services};

/// The answer confirms a guess of the password, so the caller must have the right to replace it.
pub fn is_stored(services: &Services, view: &View, kind: RemoteKind, name: &str, given: &RemoteConnection) -> bool {
    let Some(stored) = read(services, view, kind, name) else { return false };
    let networks = |list: &[String]| BTreeSet::from_iter(list.iter().map(|text| text.parse::<Network>().ok()));
    ["", &stored.url].contains(&given.url.trim_end_matches('/'))
        && ["", &stored.realm].contains(&given.realm.as_str())
        && (&given.username, &given.password) == (&stored.username, &stored.password)
        && (&given.credential_helper, &given.ca_bundle) == (&stored.credential_helper, &stored.ca_bundle)
        && networks(&given.allow_networks) == networks(&stored.allow_networks)
        && BTreeSet::from_iter(&given.allow_ports) == BTreeSet::from_iter(&stored.allow_ports)
        && given.plain == stored.plain
}

/// Names the secrets of `given` that differ from the stored ones, and normalizes its URL. Contacts no registry. The
/// result confirms a guess of the password, so the caller must have the right to replace it.
pub(crate) async fn compare(
    services: &Services,
    kind: RemoteKind,
    name: &str,
    given: RemoteConnection,
) -> Result<CheckSettingResponse, Error> {
    let stored = read(services, &services.metadata.local_view()?, kind, name).unwrap_or_default();
    let RemoteConnection { url, password, ca_bundle, allow_networks, allow_ports, plain, .. } = given;
    let secrets = [
        ("password", !password.is_empty() && password != stored.password),
        ("ca_file", ca_bundle.lines().ne(stored.ca_bundle.lines())),
    ];
    let changed_secrets = secrets.into_iter().filter(|(_, differs)| *differs).map(|(key, _)| key.to_owned()).collect();
    let address =
        RemoteConnection { url, allow_networks, allow_ports, plain, skip_check: true, ..RemoteConnection::default() };
    let remotes = Remotes::new(&services.metadata, Default::default());
    // Checking the change itself explains an invalid URL.
    let url = Box::pin(remotes.prepare("", address)).await.map(|row| row.url).unwrap_or_default();
    Ok(CheckSettingResponse { changed_secrets, url, ..CheckSettingResponse::default() })
}

/// `None` if the row is missing or cannot be decrypted.
pub(super) fn read(services: &Services, view: &View, kind: RemoteKind, name: &str) -> Option<RemoteConnection> {
    unseal(services, kind, name, &row(view, kind, name)?)
}

/// Like [`read`], but leaves out secrets that cannot be decrypted, so that a change can set them again.
pub(crate) fn read_without_lost_secrets(
    services: &Services,
    view: &View,
    kind: RemoteKind,
    name: &str,
) -> Option<RemoteConnection> {
    let row = row(view, kind, name)?;
    unseal(services, kind, name, &row).or_else(|| unseal(services, kind, name, &Remote { sealed: Vec::new(), ..row }))
}

fn row(view: &View, kind: RemoteKind, name: &str) -> Option<Remote> {
    Some(match kind {
        RemoteKind::Upstream => view.upstream(name).ok()??.remote,
        RemoteKind::Import => view.import(name).ok()??.remote,
        RemoteKind::Mirror => view.mirror(name).ok()??.remote,
    })
}

fn unseal(services: &Services, kind: RemoteKind, name: &str, row: &Remote) -> Option<RemoteConnection> {
    Remotes::new(&services.metadata, Default::default()).spec(&kind.sealing_context(name), row).ok()
}
