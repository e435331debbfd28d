//! The keys of an upstream or mirror that say how the nodes reach another registry.

use std::collections::BTreeSet;

use domain::Network;
use policy::parse_count;
use proto::admin::{CheckSettingResponse, RemoteConnection, RemoteSummary};
use toml::Value;

use super::Objection;
use crate::commands::policies::apply::values::{boolean, word};
use crate::commands::policies::apply::{Environment, Fields, ResourceId, Table, fields};
use crate::commands::remote::connection::parse_password;
use crate::options::require_ca;

/// Can hold secrets, so it implements neither `Debug` nor `Serialize`.
#[derive(Clone)]
pub(crate) struct Connection {
    settings: RemoteConnection,
    /// What a run sends. `None` keeps the stored connection with its secrets.
    pub(crate) request: Option<RemoteConnection>,
}

impl Connection {
    pub(crate) fn stored(summary: Option<RemoteSummary>) -> Connection {
        let RemoteSummary { url, realm, username, credential_helper, allow_networks, allow_ports, plain } =
            summary.unwrap_or_default();
        let settings = RemoteConnection {
            url,
            realm,
            username,
            credential_helper,
            allow_networks,
            allow_ports,
            plain,
            ..RemoteConnection::default()
        };
        Connection { settings, request: None }
    }

    pub(crate) fn read(table: &mut Table, environment: &Environment) -> Connection {
        let password = environment.secret(table, "password", |text| parse_password(text).map_err(|it| it.message));
        if password.is_some() {
            table.require(&["username"]);
        }
        let settings = RemoteConnection {
            url: table.value("url", parse_url).unwrap_or_default(),
            username: table.verbatim("username", parse_username).unwrap_or_default(),
            password: password.unwrap_or_default(),
            credential_helper: table.verbatim("credential_helper", word).unwrap_or_default(),
            ca_bundle: table.value("ca_file", |name| require_ca((environment.read_file)(name)?)).unwrap_or_default(),
            realm: table.verbatim("realm", word).unwrap_or_default(),
            allow_networks: table.list("allow_networks", parse_network).unwrap_or_default(),
            allow_ports: table.list("allow_ports", parse_count::<u32>).unwrap_or_default(),
            plain: table.value("allow_http", boolean).unwrap_or_default(),
            skip_check: table.value("skip_check", boolean).unwrap_or_default(),
        };
        Connection { settings, request: None }
    }

    pub(crate) fn fields(&self) -> Fields {
        let settings = &self.settings;
        let has_login = !settings.username.is_empty() || !settings.credential_helper.is_empty();
        let ports = Vec::from_iter(BTreeSet::from_iter(settings.allow_ports.iter().copied()));
        fields::present([
            ("url", fields::text(&settings.url)),
            ("username", fields::text(&settings.username)),
            ("credential_helper", fields::text(&settings.credential_helper)),
            // The realm only says who may receive the login.
            ("realm", fields::text(&settings.realm).filter(|_| has_login)),
            ("allow_networks", fields::items(&settings.allow_networks)),
            ("allow_ports", (!ports.is_empty()).then(|| Value::from(ports))),
            ("allow_http", fields::flag(settings.plain)),
        ])
    }

    /// Takes an omitted URL and realm from the stored connection, and decides whether to replace that.
    pub(crate) fn complete(self, stored: Option<&Connection>, comparison: Option<&CheckSettingResponse>) -> Connection {
        let mut settings = self.settings;
        let Some(stored) = stored else { return Connection { request: Some(settings.clone()), settings } };
        let normalized_url = comparison.map(|found| &found.url).filter(|url| !url.is_empty());
        if settings.url.is_empty() {
            settings.url.clone_from(&stored.settings.url);
        } else if let Some(url) = normalized_url {
            settings.url.clone_from(url);
        }
        let mut request = settings.clone();
        if settings.realm.is_empty() && settings.url == stored.settings.url {
            settings.realm.clone_from(&stored.settings.realm);
        }
        if request.skip_check && !request.username.is_empty() {
            // Without the check, the node cannot ask the registry for its realm again.
            request.realm.clone_from(&settings.realm);
        }
        let completed = Connection { settings, request: None };
        let has_new_secret = comparison.is_some_and(|found| !found.changed_secrets.is_empty());
        let is_replaced = has_new_secret || completed.fields() != stored.fields();
        Connection { request: is_replaced.then_some(request), ..completed }
    }

    /// What a node must compare with the stored connection. `None` if the entry only repeats what the cluster reports.
    pub(crate) fn comparison(&self, stored: &Connection) -> Option<RemoteConnection> {
        let has_secret = !self.settings.password.is_empty() || !self.settings.ca_bundle.is_empty();
        let differs = self.clone().complete(Some(stored), None).request.is_some();
        (has_secret || differs).then(|| self.settings.clone())
    }

    /// A stored password is never reused for a changed connection, which could send it to another address.
    pub(crate) fn validate(&self, id: &ResourceId) -> Option<Objection> {
        let request = self.request.as_ref()?;
        let reason = "its connection is new or changes, so it needs `password_env` or `password_file`";
        (!request.username.is_empty() && request.password.is_empty()).then(|| Objection::new(id, "username", reason))
    }

    pub(crate) fn has_url(&self) -> bool {
        !self.settings.url.is_empty()
    }

    pub(crate) fn export_note(&self) -> String {
        let note = if self.settings.username.is_empty() {
            "If it has a CA bundle, another cluster needs `ca_file`."
        } else {
            "Another cluster needs `password_env` or `password_file`, and `ca_file` if it has a CA bundle."
        };
        note.to_owned()
    }
}

/// A node checks the rest. This keeps a login out of the diff.
fn parse_url(text: &str) -> Result<String, String> {
    if text.contains(['@', '?']) {
        return Err("the URL must not have a login or a query; use `username` and `password_env`".to_owned());
    }
    word(text.trim_end_matches('/'))
}

fn parse_username(text: &str) -> Result<String, String> {
    if text.contains(':') {
        return Err("the user name contains a colon; name the password in `password_env`".to_owned());
    }
    word(text)
}

fn parse_network(text: &str) -> Result<String, String> {
    text.parse::<Network>().map(|network| network.to_string()).map_err(|error| error.to_string())
}
