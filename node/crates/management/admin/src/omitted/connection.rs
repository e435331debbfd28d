//! The omitted settings of a connection to another registry. A stored login goes only where it went before.

use policy::omitted::{Keep as _, drop_if};
use remotes::is_same_address;

use crate::Error;
use crate::types::RemoteConnection;

const LOGIN: &[&str] = &["username", "credential-helper"];

pub(super) fn has_login(connection: &RemoteConnection) -> bool {
    !connection.username.is_empty() || !connection.credential_helper.is_empty()
}

pub(super) fn has_new_address(given: Option<&RemoteConnection>, stored: &RemoteConnection) -> bool {
    given.is_some_and(|given| !given.url.is_empty() && !is_same_address(&given.url, &stored.url))
}

/// `None` if the connection stays as it is.
pub(super) fn complete(
    given: Option<RemoteConnection>,
    stored: &RemoteConnection,
    names: &[String],
) -> Result<Option<RemoteConnection>, Error> {
    if has_new_address(given.as_ref(), stored) {
        return Ok(given);
    }
    let mut connection = RemoteConnection { url: stored.url.clone(), ..given.unwrap_or_default() };
    let has_new_login = has_login(&connection);
    let mut names = names.to_vec();
    drop_if(has_new_login, &mut names, LOGIN);
    // The check of a first login records the realm.
    drop_if(has_new_login && !has_login(stored) && !connection.skip_check, &mut names, &["realm"]);
    connection.keep(stored, &names);
    if !has_new_login && has_login(&connection) && connection.realm != stored.realm {
        return Err(Error::invalid("the stored login is not sent to another realm", "pass the login again"));
    }
    Ok((has_new_login || connection != *stored).then_some(connection))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored() -> RemoteConnection {
        RemoteConnection {
            url: "https://registry.test/team".into(),
            username: "ci".into(),
            password: "s3cret".into(),
            ca_bundle: "PEM".into(),
            realm: "https://auth.test/token".into(),
            allow_ports: vec![5000],
            ..RemoteConnection::default()
        }
    }

    fn change(given: RemoteConnection, named: &[&str]) -> Result<Option<RemoteConnection>, Error> {
        let omitted = RemoteConnection::NAMES.iter().filter(|name| !named.contains(name));
        complete(Some(given), &stored(), &Vec::from_iter(omitted.map(|name| (*name).to_owned())))
    }

    fn at(url: &str) -> RemoteConnection {
        RemoteConnection { url: url.into(), ..RemoteConnection::default() }
    }

    #[test]
    fn another_spelling_of_the_address_changes_nothing() {
        for url in ["", "registry.test/team", "https://REGISTRY.test:443/v2/team/"] {
            assert_eq!(change(at(url), &[]).unwrap(), None, "{url}");
        }
    }

    #[test]
    fn new_address_keeps_nothing() {
        for url in ["https://other.test/team", "https://registry.test/other", "http://registry.test/team", "/backup"] {
            assert_eq!(change(at(url), &[]).unwrap(), Some(at(url)), "{url}");
        }
    }

    #[test]
    fn one_option_leaves_the_others() {
        let changed = change(RemoteConnection { allow_ports: vec![5001], ..at("") }, &["allow-port"]);
        assert_eq!(changed.unwrap(), Some(RemoteConnection { allow_ports: vec![5001], ..stored() }));
        let cleared = change(at(""), &["ca-file"]);
        assert_eq!(cleared.unwrap(), Some(RemoteConnection { ca_bundle: String::new(), ..stored() }));
    }

    #[test]
    fn helper_replaces_the_password() {
        let helper = RemoteConnection { credential_helper: "gcr".into(), ..at("") };
        let changed = change(helper, &["credential-helper"]).unwrap().unwrap();
        assert_eq!([changed.username, changed.password, changed.ca_bundle], ["", "", "PEM"]);
    }

    #[test]
    fn stored_password_goes_to_no_other_realm() {
        for realm in ["", "https://other.test/token"] {
            let given = RemoteConnection { realm: realm.into(), ..at("") };
            assert!(change(given.clone(), &["realm"]).is_err(), "{realm}");
            let with_login = RemoteConnection { username: "ci".into(), password: "new".into(), ..given };
            assert_eq!(change(with_login, &["realm", "username"]).unwrap().unwrap().realm, realm);
        }
    }
}
