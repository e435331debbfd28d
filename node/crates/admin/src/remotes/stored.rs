//! Compares a connection with the stored one, so that repeating a request changes nothing.

use std::collections::BTreeSet;

use domain::Network;
use registry::remote::{RemoteSpec, Remotes};
use state::View;
use state::rows::RemoteKind;

use crate::phase::Services;
use crate::types::RemoteConnection;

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
        && given.plain == stored.allow_http
}

/// `None` if the row is missing or cannot be decrypted.
fn read(services: &Services, view: &View, kind: RemoteKind, name: &str) -> Option<RemoteSpec> {
    let row = match kind {
        RemoteKind::Upstream => view.upstream(name).ok()??.remote,
        RemoteKind::Import => view.import(name).ok()??.remote,
        RemoteKind::Mirror => view.mirror(name).ok()??.remote,
    };
    Remotes::new(&services.metadata, Default::default()).spec(&kind.sealing_context(name), &row).ok()
}
