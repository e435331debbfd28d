//! Repository permissions and their command-line syntax.

pub(crate) use proto::admin::Actions as Permissions;

pub(crate) fn parse_permissions(text: &str) -> Result<Permissions, String> {
    let mut permissions = Permissions::default();
    for word in text.split(',') {
        match word {
            "pull" => permissions.pull = true,
            // Push implies pull, because a pushing client first checks which blobs exist.
            "push" => (permissions.pull, permissions.push) = (true, true),
            "delete" => permissions.delete = true,
            "all" => (permissions.pull, permissions.push, permissions.delete) = (true, true, true),
            "admin" => permissions = Permissions { pull: true, push: true, delete: true, admin: true, ..permissions },
            "report" => (permissions.pull, permissions.report) = (true, true),
            "scan" => (permissions.pull, permissions.scan) = (true, true),
            "bypass" => (permissions.pull, permissions.bypass) = (true, true),
            _ => {
                let known = "pull, push, delete, all, admin, report, scan or bypass";
                return Err(format!("expected a comma-separated list of {known}"));
            }
        }
    }
    Ok(permissions)
}

pub(crate) fn permission_names(permissions: Permissions) -> Vec<&'static str> {
    let Permissions { pull, push, delete, admin, scan, bypass, report } = permissions;
    let all = [
        ("pull", pull),
        ("push", push),
        ("delete", delete),
        ("admin", admin),
        ("scan", scan),
        ("bypass", bypass),
        ("report", report),
    ];
    all.into_iter().filter(|(_, is_allowed)| *is_allowed).map(|(name, _)| name).collect()
}

/// Starts the grantee that stands for all clients in a network.
pub(crate) const NETWORK_PREFIX: &str = "net:";

/// The stored form of a grantee, which `network` may limit.
pub(crate) fn canonical_grantee(grantee: &str, network: Option<domain::Network>) -> Result<String, String> {
    let network = match (grantee.strip_prefix(NETWORK_PREFIX), network) {
        (None, None) => return Ok(grantee.to_owned()),
        (Some(text), None) => text.parse::<domain::Network>().map_err(|error| error.to_string())?,
        (_, Some(network)) if grantee == "*" => network,
        (_, Some(_)) => return Err("only a grant to * can be limited to a network".to_owned()),
    };
    Ok(format!("{NETWORK_PREFIX}{network}"))
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn permissions_parse_and_push_implies_pull() {
        let parse = |text: &str| {
            parse_permissions(text).map(|permissions| (permissions.pull, permissions.push, permissions.delete)).ok()
        };
        assert_eq!(parse("pull"), Some((true, false, false)));
        assert_eq!(parse("push"), Some((true, true, false)));
        assert_eq!(parse("delete,pull"), Some((true, false, true)));
        assert_eq!(parse("all"), Some((true, true, true)));
        assert_eq!(parse("admin"), parse("all"));
        assert!(parse_permissions("admin").unwrap().admin && !parse_permissions("all").unwrap().admin);
        for text in ["", "owner", "pull,", "pull push", "*"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn scan_and_bypass_are_granted_only_by_name() {
        let names = |text| permission_names(parse_permissions(text).unwrap());
        assert_eq!(names("all,admin"), ["pull", "push", "delete", "admin"]);
        assert_eq!(names("scan,bypass,admin"), ["pull", "push", "delete", "admin", "scan", "bypass"]);
    }
}
