//! Only an owner decides which private addresses the nodes contact. Other callers stay within the webhook allowlist.

use domain::Network;
use state::rows::Egress;

use crate::types::{RemoteConnection, RemoteSummary};
use crate::{Error, ErrorKind};

pub(super) fn check(allowed: &Egress, connection: &RemoteConnection) -> Result<(), Error> {
    check_helper_recipient(connection, &connection.realm)?;
    let mut missing = Vec::new();
    for text in &connection.allow_networks {
        let network: Network = text.parse().map_err(|error| Error::invalid(error, "correct the network"))?;
        let contains = |outer: &Network| outer.parts().0 <= network.parts().0 && network.last() <= outer.last();
        missing.extend((!allowed.networks.iter().any(contains)).then(|| format!("--network {network}")));
    }
    let is_listed = |port: u32| allowed.ports.iter().any(|listed| u32::from(*listed) == port);
    missing
        .extend(connection.allow_ports.iter().filter(|port| !is_listed(**port)).map(|port| format!("--port {port}")));
    missing.extend((connection.plain && !allowed.plain).then(|| "--http".to_owned()));
    if missing.is_empty() {
        return Ok(());
    }
    let message = "only an owner may allow private networks, further ports or unencrypted HTTP";
    let hint = format!("ask an owner to make this change, or to run `cluster-cli webhook allow {}`", missing.join(" "));
    Err(Error::new(ErrorKind::PermissionDenied, message, hint))
}

/// A helper's secret belongs to the node, so the caller may not choose a second `address` that receives it.
pub(super) fn check_helper_recipient(connection: &RemoteConnection, address: &str) -> Result<(), Error> {
    if connection.credential_helper.is_empty() || address.is_empty() {
        return Ok(());
    }
    let message = "only an owner may combine a credential helper with a realm or a GitLab URL";
    Err(Error::new(ErrorKind::PermissionDenied, message, "use a user name and a password, or ask an owner"))
}

/// Checks the use of a stored connection for another address, which would receive its password.
pub(super) fn check_reuse(allowed: &Egress, remote: RemoteSummary) -> Result<(), Error> {
    let RemoteSummary { username, credential_helper, allow_networks, allow_ports, plain, .. } = remote;
    if !username.is_empty() || !credential_helper.is_empty() {
        let message = "only an owner may send the stored password to another address";
        let hint = "change the import's address and enter the password again, or ask an owner";
        return Err(Error::new(ErrorKind::PermissionDenied, message, hint));
    }
    check(allowed, &RemoteConnection { allow_networks, allow_ports, plain, ..RemoteConnection::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed() -> Egress {
        Egress { networks: vec!["10.8.0.0/16".parse().unwrap()], ports: vec![5000], plain: false }
    }

    #[test]
    fn refusal_names_exactly_what_is_outside_the_allowlist() {
        let allow_networks = ["10.8.1.0/24", "10.8.0.0/16", "10.8.0.0/15"].map(String::from).into();
        let wanted =
            RemoteConnection { allow_networks, allow_ports: vec![5000, 22], plain: true, ..Default::default() };
        let hint = check(&allowed(), &wanted).unwrap_err().hint().to_owned();
        assert!(hint.ends_with("allow --network 10.8.0.0/15 --port 22 --http`"), "{hint}");
    }

    #[test]
    fn secret_of_a_helper_goes_to_no_chosen_realm() {
        let helper = RemoteConnection { credential_helper: "ecr-login".into(), ..Default::default() };
        assert!(check(&allowed(), &helper).is_ok());
        assert!(check(&allowed(), &RemoteConnection { realm: "https://example.com".into(), ..helper }).is_err());
    }

    #[test]
    fn connection_with_a_password_cannot_be_reused() {
        assert!(check_reuse(&allowed(), RemoteSummary::default()).is_ok());
        assert!(check_reuse(&allowed(), RemoteSummary { username: "ci".into(), ..Default::default() }).is_err());
    }
}
