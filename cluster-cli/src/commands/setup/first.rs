//! `init --name`: sets the first machine up, and gives its cluster a name, a certificate and a user.

use std::path::Path;
use std::time::UNIX_EPOCH;

use clap::Args;
use domain::digest::encode_hex;
use proto::admin::set_cert_request::Source;
use proto::admin::set_dns_request::Change;
use proto::admin::{GivenCert, SetCertRequest, SetPrincipalRequest};
use serde_json::json;
use setup::config::{HTTPS_PORT, NodeConfig, Service};
use setup::{Machine, SetupArgs};

use super::{POLL_INTERVAL, POLLS_MAX, install, print_records, wait_for_records};
use crate::client::node_status;
use crate::cluster::{Node, short_cluster_id};
use crate::commands::access::permissions::Permissions;
use crate::commands::access::rpc::{find_account, set_principal};
use crate::commands::cert::{CertSource, LETS_ENCRYPT, fetch_cert};
use crate::commands::dns::name::new_zone;
use crate::commands::dns::rpc::{change_dns, dns_status};
use crate::commands::grant::set_grant;
use crate::commands::members::NewMemberArgs;
use crate::commands::role::set_role;
use crate::commands::token::new_secret;
use crate::output::{outln, print_json, shell_word};
use crate::value_parsers::is_dns_label;
use crate::{Client, Endpoints, Failure, Output, STATUS, WRITE};

const LETS_ENCRYPT_CAA: &str = "letsencrypt.org";
const USER: &str = "admin";
/// Exists beside `node.toml` until the password has been printed. Without it, a repeated command leaves users alone.
const MARKER_FILE: &str = "init-unfinished";
/// With `REGION.ns.` in front, the name must not exceed 253 characters.
const NAME_CHARS_MAX: usize = 217;

#[derive(Args, Clone, Debug)]
pub(crate) struct FirstMachine {
    /// DNS name of the registry. With it, the command also configures and starts the node
    #[arg(long, id = "dns_name", value_name = "NAME", value_parser = dns_name, conflicts_with = "node")]
    name: Option<String>,
    #[command(flatten)]
    certificate: CertSource,
    /// Keep the name in your own DNS service, instead of delegating it to the nodes. Needs --chain-file
    #[arg(long, conflicts_with = "acme", requires = "dns_name")]
    external_dns: bool,
    #[command(flatten)]
    machine: SetupArgs,
}

fn dns_name(text: &str) -> Result<String, &'static str> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();

    let is_valid =
        name.len() <= NAME_CHARS_MAX && name.split('.').all(is_dns_label) && name.parse::<std::net::IpAddr>().is_err();
    is_valid.then_some(name).ok_or("expected a DNS name of up to 217 characters, such as registry.example.com")
}

/// A machine whose node is running.
pub(crate) struct Started {
    machine: Machine,
    config: NodeConfig,
    name: String,
    certificate: Source,
    serves_dns: bool,
}

impl FirstMachine {
    /// `None` if the user runs the node.
    pub(crate) async fn start(&self, region: &str) -> Result<Option<Started>, Failure> {
        let (name, mut certificate) = match (self.name.clone(), self.certificate.read()?) {
            (Some(name), Some(certificate)) => (name, certificate),
            (None, None) if !self.machine.is_given() => return Ok(None),
            (None, _) => return Err(Failure::usage("the registry needs a name", "add --name registry.example.com")),
            (_, None) => {
                let hint = "add --acme --agree-terms, or --chain-file FILE --key-file FILE";
                return Err(Failure::usage("the registry needs a certificate", hint));
            }
        };
        let serves_dns = !self.external_dns;
        let mut service = Service { name, port: HTTPS_PORT, serves_dns, covers_region: true, is_public: false };
        match &mut certificate {
            Source::Given(given) => {
                service.covers_region =
                    check_certificate(given, &service.name)?.covers(&format!("{region}.{}", service.name));
            }
            Source::Acme(acme) if acme.directory.starts_with("https://") => {
                acme.awaits_delegation = true;
                service.is_public = acme.directory == LETS_ENCRYPT;
            }
            Source::Acme(_) => {
                return Err(Failure::usage("the ACME directory must be an https:// URL", "correct --acme"));
            }
        }
        let machine = Machine::inspect(&self.machine)?;
        // If the node is down, `Started::finish` makes this check.
        if let Some(current) = machine.current().filter(|_| machine.has_joined())
            && let Ok(status) = dns_status(&Endpoints::new(vec![current.endpoint()]).quiet(), None).await
            && let Some(zone) = status.name
        {
            check_name(&zone.name, &service.name, &machine.path, &certificate, serves_dns)?;
        }
        let config = install(&machine, &self.machine, &machine.plan(&self.machine, &service, region)?).await?;
        Ok(Some(Started { machine, config, name: service.name, certificate, serves_dns }))
    }
}

/// The name is a setting of the whole cluster, so `init` cannot change it.
fn check_name(
    current: &str,
    wanted: &str,
    config: &Path,
    certificate: &Source,
    serves_dns: bool,
) -> Result<(), Failure> {
    if current == wanted {
        return Ok(());
    }
    let config = shell_word(&config.display().to_string());
    let install = "sudo cluster-cli cert set --chain-file FILE --key-file FILE    # a certificate for both names";
    let mut commands = Vec::from_iter(matches!(certificate, Source::Given(_)).then(|| install.to_owned()));
    let records = if serves_dns {
        "sudo cluster-cli dns delegation    # add these records to the parent zone".to_owned()
    } else {
        format!("# in your DNS service, copy the records of {current} and its regions to {wanted}")
    };
    commands.extend([
        format!("sudo cluster-cli dns set {wanted} --yes"),
        records,
        "sudo cluster-cli status --check    # repeat until it passes".to_owned(),
        format!("sudo sed -i '/^public_url/s/{current}/{wanted}/' {config}    # on each machine"),
        "sudo systemctl restart longshore    # on each machine".to_owned(),
        format!("sudo cluster-cli dns remove-name {current}"),
    ]);
    let message = format!("the registry is already named {current}, and only these commands change that to {wanted}:");
    Err(Failure::refused(message, format!("run them in this order, or repeat `init` with --name {current}"))
        .with_details(commands))
}

fn check_certificate(given: &GivenCert, name: &str) -> Result<tls::CertificatePair, Failure> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
    let problem = match tls::CertificatePair::parse(&given.chain, &given.key) {
        Err(error) => error.to_string(),
        Ok(_) if given.chain.contains("PRIVATE KEY") => "the chain file contains a private key".to_owned(),
        Ok(pair) if !pair.covers(name) => format!("the certificate does not cover {name}"),
        Ok(pair) if !pair.is_valid_at(now) => "the certificate is expired or not yet valid".to_owned(),
        Ok(pair) => return Ok(pair),
    };
    Err(Failure::usage(
        problem,
        format!("nothing was changed; pass a certificate for {name} and *.{name}, and its key"),
    ))
}

impl Started {
    /// Returns whether an earlier attempt may have created the cluster.
    pub(crate) fn begin(&self) -> Result<bool, Failure> {
        let is_repeated = self.config.data().join("identity").exists();
        if !is_repeated {
            self.machine.write_file(&self.machine.path.with_file_name(MARKER_FILE), b"", 0o644)?;
        }
        Ok(is_repeated)
    }

    pub(crate) fn peer_address(&self) -> &str {
        self.config.text("peer.listen").unwrap_or_default()
    }

    async fn wait_for_quorum(&self) -> Result<Node, Failure> {
        for _ in 0..POLLS_MAX {
            match node_status(&self.config.endpoint(), STATUS.deadline).await {
                Ok(node) if node.quorum_heard => return Ok(node),
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
        Err(Failure::unavailable(
            "the node has no quorum",
            "check `cluster-cli status`, then run the same command again",
        ))
    }

    /// Makes the settings that are still missing, and prints what the user has to do.
    pub(crate) async fn finish(self, member: &NewMemberArgs, is_open: bool, output: Output) -> Result<(), Failure> {
        let node = self.wait_for_quorum().await?;
        let Started { machine, config, name, certificate, serves_dns } = self;
        let endpoints = Endpoints::new(vec![config.endpoint()]).quiet();
        if let Some(zone) = dns_status(&endpoints, None).await?.name {
            check_name(&zone.name, &name, &machine.path, &certificate, serves_dns)?;
        } else {
            let mut zone = new_zone(&name);
            // Otherwise the CAA records of the parent zone apply, and may name another CA.
            if matches!(&certificate, Source::Acme(acme) if acme.directory == LETS_ENCRYPT) {
                zone.issuers.push(LETS_ENCRYPT_CAA.to_owned());
            }
            change_dns(&endpoints, Change::Name(zone)).await?;
        }
        let records = wait_for_records(&endpoints, member, &config).await?;
        let lacks_certificate = fetch_cert(&endpoints).await?.chain.is_empty();
        let is_ordering = lacks_certificate && matches!(certificate, Source::Acme(_));
        if lacks_certificate {
            endpoints
                .call(WRITE, &SetCertRequest { source: Some(certificate), keep: Vec::new() }, Client::set_cert)
                .await?;
        }
        let marker = machine.path.with_file_name(MARKER_FILE);
        let password = if marker.exists() && !is_open { Some(create_user(&endpoints).await?) } else { None };
        if output.json {
            let mut result = json!(node);
            result["login"] = json!(password.map(|password| json!({ "user": USER, "password": password })));
            result["records"] = json!(records);
            print_json(&result)?;
        } else {
            outln!("cluster {} runs in {}, as {name}", short_cluster_id(&node.cluster), node.region);
            match password {
                Some(password) => outln!("log in as {USER} with this password, which is shown only once: {password}"),
                None if is_open => {}
                None => outln!("it was already set up; to get a new password, run `cluster-cli user passwd {USER}`"),
            }
            outln!("{}", config.describe_ports());
            print_records(&records);
            if is_ordering {
                outln!("the certificate then follows by itself; `sudo cluster-cli status` shows the progress");
            }
            outln!("\nnext, to add a region: sudo cluster-cli token create --join --region NAME");
        }
        let removed = if marker.exists() { std::fs::remove_file(&marker) } else { Ok(()) };
        removed.map_err(|error| Failure::io("remove", &marker, &error, "remove it yourself"))
    }
}

/// Returns the password. That of an interrupted attempt is replaced, because it may never have been printed.
async fn create_user(endpoints: &Endpoints) -> Result<String, Failure> {
    let password = encode_hex(&new_secret()?[..16]);
    let is_new = find_account(endpoints, USER).await?.is_none();
    let kept = credentials::hash_password(&password);
    set_principal(endpoints, &SetPrincipalRequest { name: USER.to_owned(), is_new, kept, ..Default::default() })
        .await?;
    let all = Permissions { pull: true, push: true, delete: true, ..Permissions::default() };
    set_grant(endpoints, USER, "", all, Vec::new()).await?;
    set_role(endpoints, USER, "operate").await?;
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_name_is_refused_with_the_commands_that_change_it() {
        let config = Path::new("/etc/longshore/node.toml");
        let certificate = Source::Given(GivenCert::default());
        assert_eq!(check_name("r.example.com", "r.example.com", config, &certificate, true), Ok(()));
        let failure = check_name("r.exmaple.com", "r.example.com", config, &certificate, true).unwrap_err();
        let steps = ["cert set", "set r.example.com", "delegation", "check", "toml", "restart", "name r.exmaple.com"];
        assert_eq!(failure.details.len(), steps.len());
        assert!(failure.details.iter().zip(steps).all(|(line, step)| line.contains(step)), "{failure}");
        let external = check_name("r.exmaple.com", "r.example.com", config, &certificate, false).unwrap_err();
        assert!(!external.to_string().contains("delegation"), "that command fails without name servers");
    }
}
