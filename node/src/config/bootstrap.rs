//! Checks the constraints between the `bootstrap` keys.

use domain::role::{RESERVED_NAMES, USER_NAME_RULE, is_user_name};

use super::keys::Config;
use super::reader::{Diagnostic, Reader};
use super::value::BootstrapMode;

pub(super) fn rules(config: &Config, reader: &Reader) -> Vec<Diagnostic> {
    let (bootstrap, mut errors) = (&config.bootstrap, Vec::new());
    let mut report = |key: &str, problem: &str, remedy: &str| errors.push(reader.diagnostic(key, problem, remedy));
    let has_peers = !config.bootstrap_peers().is_empty();
    for (key, url) in [("bootstrap.record_url", &bootstrap.record_url), ("bootstrap.scale_url", &bootstrap.scale_url)] {
        if url.as_ref().is_some_and(|url| !url.0.starts_with("https://")) {
            report(key, "would send the token without TLS", "use an https:// URL");
        } else if url.is_some() && bootstrap.kubernetes_credentials.is_none() {
            report(key, "needs credentials", "set bootstrap.kubernetes_credentials");
        }
    }
    if bootstrap.secret_file.is_some() && config.peer.insecure {
        report("bootstrap.secret_file", "needs a cluster with mTLS", "remove this key or peer.insecure");
    }
    if !is_user_name(&bootstrap.admin_user) || RESERVED_NAMES.contains(&bootstrap.admin_user.as_str()) {
        report("bootstrap.admin_user", "is invalid or reserved", &format!("choose another name, of {USER_NAME_RULE}"));
    }
    match bootstrap.mode {
        BootstrapMode::Manual => return errors,
        BootstrapMode::Init => {
            if bootstrap.witness {
                report("bootstrap.witness", "the first region cannot be a witness", "initialize another region");
            }
            if bootstrap.init_before.is_some() && !has_peers {
                let remedy = "list the other nodes; for a single node, use bootstrap.init_file instead";
                report("bootstrap.peers", "is required with bootstrap.init_before", remedy);
            }
        }
        BootstrapMode::Join => {
            if !has_peers {
                report("bootstrap.peers", "is required to join", "list the peer address of at least one other node");
            }
            if bootstrap.token_file.is_none() && bootstrap.secret_file.is_none() && !config.peer.insecure {
                report(
                    "bootstrap.token_file",
                    "is required to join",
                    "name the token's file, or set bootstrap.secret_file",
                );
            }
        }
    }
    if bootstrap.region.is_none() {
        report("bootstrap.region", "is required when bootstrap.mode is set", "set it to the name of this region");
    }
    if bootstrap.token_file.as_ref().is_some_and(|file| file.to_string_lossy().starts_with("lsj1-")) {
        report("bootstrap.token_file", "is a token instead of a path", "write the token to a file, and name the file");
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invalid_keys(text: &str) -> Vec<String> {
        let errors = Config::parse("node.toml", &format!("[bootstrap]\n{text}"), &[], false, false).err();
        errors.into_iter().flat_map(|errors| errors.list).map(|error| error.key).collect()
    }

    #[test]
    fn join_names_every_missing_key() {
        assert_eq!(invalid_keys("mode = 'join'"), ["bootstrap.peers", "bootstrap.token_file", "bootstrap.region"]);
    }

    #[test]
    fn kubernetes_urls_need_tls_and_credentials() {
        assert_eq!(invalid_keys("record_url = 'https://localhost/a'"), ["bootstrap.record_url"]);
        let plain = "scale_url = 'http://localhost/a'\nkubernetes_credentials = 'b'";
        assert_eq!(invalid_keys(plain), ["bootstrap.scale_url"]);
    }

    #[test]
    fn deadline_needs_a_peer_other_than_this_node() {
        let init = "mode = 'init'\nregion = 'paris'\ninit_before = 2030-01-01T00:00:00Z";
        assert_eq!(invalid_keys(&format!("{init}\npeers = ['127.0.0.1:7000']")), ["bootstrap.peers"]);
        assert!(invalid_keys(&format!("{init}\npeers = ['127.0.0.1:7000', '127.0.0.1:7001']")).is_empty());
    }

    #[test]
    fn unknown_variable_is_an_error() {
        let environment = [("LONGSHORE_BOOTSTRAP_MOD".to_owned(), "join".to_owned())];
        let errors = Config::parse("node.toml", "", &environment, false, false).expect_err("refused");
        assert_eq!(errors.list[0].remedy, "did you mean bootstrap.mode?");
    }

    #[test]
    fn empty_member_and_zone_variables_are_unset() {
        let read = |value: &str| {
            let environment = ["MEMBER", "ZONE"].map(|key| (format!("LONGSHORE_BOOTSTRAP_{key}"), value.to_owned()));
            let keys = Config::parse("node.toml", "", &environment, false, false).expect("accepted").config.bootstrap;
            (keys.member.is_some(), keys.zone.is_some())
        };
        assert_eq!(["", "paris-1"].map(read), [(false, false), (true, true)]);
        assert_eq!(invalid_keys("member = 'Paris 1'\nzone = ''"), ["bootstrap.member", "bootstrap.zone"]);
    }
}
