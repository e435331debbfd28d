//! `join` on a machine without a node: takes the name, TLS and DNS from the cluster.

use domain::Token;
use proto::admin::{ProbeJoinRequest, ProbeJoinResponse};
use setup::config::{HEADER, HTTPS_PORT, NodeConfig, PACKAGED, Service};
use setup::{Machine, SetupArgs, address};
use tls::{Key, PeerClient, PeerCredentials, PeerTrust, sign_token_proof};

use super::install;
use crate::client::connect::{ConnectError, connect_mtls, tcp_endpoint};
use crate::client::{endpoint_failure, membership};
use crate::output::{errln, outln};
use crate::{ConfigDirectory, Failure, WRITE};

const TOKEN_HINT: &str = "create a token with `cluster-cli token create --join --region REGION`";

/// True unless the user has configured or started a node.
pub(in crate::commands) fn is_wanted(args: &SetupArgs, is_node_running: bool) -> bool {
    args.is_given()
        || Machine::inspect(args).is_ok_and(|machine| match machine.existing.as_deref() {
            None | Some(PACKAGED) => !is_node_running,
            Some(text) => text.starts_with(HEADER),
        })
}

/// Configures and starts the node. Returns `None` if the cluster has nothing to inherit, and no option asks for it.
pub(in crate::commands) async fn start(
    args: &SetupArgs,
    address: &str,
    region: &str,
    token: Option<&Token>,
    is_witness: bool,
) -> Result<Option<NodeConfig>, Failure> {
    let machine = Machine::inspect(args)?;
    // An earlier attempt may have spent the token, and a replacement keeps the settings of its predecessor.
    let is_kept = |config: &NodeConfig| {
        let is_same_region = config.text("http.public_url").is_some_and(|url| url.contains(&format!("//{region}.")));
        machine.has_joined() || is_same_region && !args.is_given()
    };
    let planned = match machine.current().filter(is_kept) {
        Some(config) if args.is_given() => {
            if args.address.is_some() || args.public_address.is_some() {
                let listener = config.listener("peer").map(|listener| listener.ip());
                address::choose(&address::interfaces()?, args.address.or(listener), args.public_address)?;
            }
            config.with_options(&machine.path, args)
        }
        Some(config) => {
            errln!("keeping {}; to change a setting, edit that file", machine.path.display());
            config
        }
        None => {
            let token = token.ok_or_else(|| Failure::usage("a join token is required", TOKEN_HINT))?;
            match (probe(address, token).await, machine.current().filter(|it| it.data().join("join").exists())) {
                (Ok(cluster), _) if cluster.dns_name.is_empty() && !args.is_given() => return Ok(None),
                (Ok(cluster), _) => {
                    let mut service = inherit(cluster, args, region)?;
                    // A witness gets no clients, so it needs a public address only to be a name server.
                    if is_witness && service.is_public && args.public_address.is_none() {
                        service.is_public = false;
                        service.serves_dns &=
                            !dns_check::is_private(address::choose(&address::interfaces()?, args.address, None)?);
                    }
                    machine.plan(args, &service, region)?
                }
                (Err(_), Some(interrupted)) => interrupted,
                (Err(failure), None) => return Err(failure),
            }
        }
    };
    let config = install(&machine, args, &planned).await?;
    outln!("{}", config.describe_ports());
    Ok(Some(config))
}

/// Does not spend the token.
async fn probe(address: &str, token: &Token) -> Result<ProbeJoinResponse, Failure> {
    let key = Key::generate();
    let client = PeerClient::new(&PeerCredentials::from_key(&key), PeerTrust::CaFingerprint(token.ca_key_id));
    let client = client.map_err(|error| Failure::failed(error.to_string(), ""))?;
    let request = ProbeJoinRequest { proof: sign_token_proof(&token.secret, key.id()).into(), ..Default::default() };
    let call = async { Ok(connect_mtls(&tcp_endpoint(address)?, &client).await?.probe_join(request).await) };
    match tls::resolver::timeout(WRITE.deadline, call).await.unwrap_or_else(|error| Err(error.to_string().into())) {
        Ok(response) => {
            response.map_err(|status| Failure { hint: TOKEN_HINT.into(), ..endpoint_failure(address, &status) })
        }
        Err(ConnectError::Untrusted) => {
            Err(Failure::failed(format!("the token is outdated, or not from the cluster at {address}"), TOKEN_HINT))
        }
        Err(error) => {
            Err(Failure::unavailable(format!("cannot connect to {address}: {error}"), "open that port to this machine"))
        }
    }
}

fn inherit(cluster: ProbeJoinResponse, args: &SetupArgs, region: &str) -> Result<Service, Failure> {
    let ProbeJoinResponse { dns_name, public_url, serves_dns, certificate_names, token_region, is_public, .. } =
        cluster;
    let name = dns_name.to_ascii_lowercase();
    let has_own_certificate = args.settings.iter().any(|(key, _)| key == "http.certificate");
    let (problem, hint) = if !token_region.is_empty() && token_region != region {
        (format!("the token is for another region, {token_region}"), TOKEN_HINT)
    } else if name.is_empty() {
        ("the cluster has no DNS name to inherit".to_owned(), "run `cluster-cli dns set`, or start this node yourself")
    } else if certificate_names.is_empty() && !has_own_certificate {
        (
            "the cluster has no certificate to inherit".to_owned(),
            "run `cluster-cli cert set`, or start this node yourself",
        )
    } else {
        let covers =
            |label: &str| certificate_names.iter().any(|it| it.eq_ignore_ascii_case(&format!("{label}.{name}")));
        let covers_region = has_own_certificate || covers("*") || covers(region);
        let port = public_url.parse::<http::Uri>().ok().and_then(|url| url.port_u16()).unwrap_or(HTTPS_PORT);
        return Ok(Service { name, port, serves_dns, covers_region, is_public });
    };
    Err(Failure::refused(problem, hint))
}

/// Makes the node the default of later commands, unless the user has one.
pub(in crate::commands) fn select(config: &NodeConfig, cluster: &str) -> Result<(), Failure> {
    let home = ConfigDirectory::find().ok().filter(|home| home.current_endpoints().is_empty());
    home.map_or(Ok(()), |home| membership::save_and_select_cluster(&home, cluster, &config.endpoint(), None))
}
