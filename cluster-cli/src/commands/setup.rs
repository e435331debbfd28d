//! Sets a machine up for `init` and `join`: writes its `node.toml`, and starts its node.
//!
//! Every check comes before the first change, and every step can be repeated.

mod address;
mod config;
pub(super) mod first;
pub(super) mod inherit;
mod machine;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use self::config::{NodeConfig, Service};
use self::machine::Machine;
use super::dns::rpc::dns_status;
use super::dns::{Record, parent_records};
use super::members::NewMemberArgs;
use crate::keys::env_path;
use crate::output::{errln, outln};
use crate::{Endpoints, Exit, Failure};

const CONFIG_PATH: &str = "/etc/longshore/node.toml";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const POLLS_MAX: usize = 300;

#[derive(Args, Clone, Debug, Default, PartialEq)]
#[group(conflicts_with = "node")]
pub(super) struct SetupArgs {
    /// Address of this machine on which the node listens. Default: its only address
    #[arg(long = "address", id = "listen_address", value_name = "IP")]
    address: Option<IpAddr>,
    /// Address at which clients and other regions reach this machine, if it is behind NAT
    #[arg(long, value_name = "IP")]
    public_address: Option<IpAddr>,
    /// Store blobs in this bucket: s3://, gs:// or az://, with a prefix for this region
    #[arg(long, value_name = "URL")]
    bucket: Option<String>,
    /// Endpoint of the object store. Default: the provider's
    #[arg(long, value_name = "URL", requires = "bucket")]
    bucket_endpoint: Option<String>,
    /// Credentials file of the bucket, which is copied for the node. Default: the machine's identity
    #[arg(long, value_name = "FILE", requires = "bucket")]
    bucket_credentials: Option<PathBuf>,
    /// Take scheduled backups to this directory or bucket, and create their key. A bucket of the same provider as
    /// --bucket uses its endpoint and credentials
    #[arg(long, value_name = "DIR|URL", value_parser = config::backup_destination)]
    backup: Option<String>,
    /// Any other key for the configuration file, such as storage.bucket_region=eu-west-3 (repeatable)
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = config::setting)]
    settings: Vec<(String, toml::Value)>,
    /// Write this file instead of /etc/longshore/node.toml, for a node that you start yourself
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Check this machine and print its configuration, but change nothing
    #[arg(long)]
    dry_run: bool,
}

impl SetupArgs {
    pub(super) fn is_given(&self) -> bool {
        *self != SetupArgs::default()
    }
}

fn installed_config() -> Option<NodeConfig> {
    NodeConfig::parse(&std::fs::read_to_string(CONFIG_PATH).ok()?).ok()
}

/// The public address of this machine, if its node is behind NAT.
pub(super) fn translated_address() -> Option<IpAddr> {
    let config = installed_config()?;
    let public = config.text("peer.address")?.parse::<SocketAddr>().ok()?.ip();
    let local = config.listener("peer")?.ip();
    (public != local && !local.is_unspecified()).then_some(public)
}

/// The admin socket of the installed node, if that node has ever run and the user has not chosen a separate home.
pub(crate) fn installed_node() -> Option<String> {
    let config = installed_config().filter(|_| env_path("LONGSHORE_HOME").is_none())?;
    // Only root can look into the data directory.
    let may_exist = |path: PathBuf| path.try_exists().unwrap_or(true);
    (may_exist(config.socket()) || may_exist(config.data().join("identity"))).then(|| config.endpoint())
}

/// The admin socket of a restore drill, in a configuration that `longshore-node` would find here.
pub(crate) fn local_drill() -> Option<String> {
    let installed = env_path("LONGSHORE_HOME").is_none().then(|| PathBuf::from(CONFIG_PATH));
    let files = [env_path("LONGSHORE_CONFIG"), Some("node.toml".into()), installed].into_iter().flatten();
    let mut configs = files.filter_map(|file| NodeConfig::parse(&std::fs::read_to_string(file).ok()?).ok());
    configs.find(|config| config.data().join("drill").exists()).map(|config| config.endpoint())
}

fn plan(machine: &Machine, args: &SetupArgs, service: &Service, region: &str) -> Result<NodeConfig, Failure> {
    let local = address::choose(&address::interfaces()?, args.address, args.public_address)?;
    if args.public_address.is_none() && dns_check::is_private(local) {
        let message = format!("{local} is a private address, so only its own network can reach this machine");
        if service.is_public {
            return Err(Failure::usage(
                message,
                "add --public-address IP, with the address at which the Internet reaches it",
            ));
        }
        errln!("warning: {message}; behind NAT, add --public-address");
    }
    if !service.covers_region {
        errln!(
            "warning: the certificate does not cover {region}.{}, so the region has no URL of its own",
            service.name
        );
    }
    Ok(NodeConfig::plan(&machine.path, args, service, region, local))
}

/// Checks the machine, writes the configuration and starts the node. Returns the configuration that is in effect.
async fn install(machine: &Machine, args: &SetupArgs, planned: &NodeConfig) -> Result<NodeConfig, Failure> {
    let path = machine.path.display();
    let text =
        config::reconcile(machine.existing.as_deref(), planned, machine.has_joined()).map_err(|differences| {
            let reason =
                if machine.has_joined() { "its node is in a cluster" } else { "it has settings that would be lost" };
            let hint = "give the same options as before, or change these keys in the file yourself";
            Failure::refused(format!("{path} is not overwritten, because {reason}"), hint).with_details(differences)
        })?;
    let config = NodeConfig::parse(&text).map_err(|error| Failure::failed(format!("{path}: {error}"), ""))?;
    let read = |file: &PathBuf| std::fs::read(file).map_err(|error| Failure::io("read", file, &error, ""));
    let credentials = args.bucket_credentials.as_ref().map(read).transpose()?;
    machine.check(&config, credentials.as_deref(), args).await?;
    if args.dry_run {
        outln!("{text}");
        errln!("this would be {path}; {}", config.describe_ports());
        return Err(Failure::new(Exit::DryRun, "dry run: nothing was changed", ""));
    }
    if args.backup.is_some() {
        machine.prepare_backup(&config)?;
    }
    machine.write(&text, &config, credentials.as_deref())?;
    machine.start(&config, machine.existing.as_ref() != Some(&text)).await?;
    Ok(config)
}

/// The records for the parent zone, once the member has published the addresses of this configuration.
pub(super) async fn wait_for_records(
    endpoints: &Endpoints,
    member: &NewMemberArgs,
    config: &NodeConfig,
) -> Result<Vec<Record>, Failure> {
    for _ in 0..POLLS_MAX {
        let status = dns_status(endpoints, None).await?;
        let mut members = status.regions.iter().flat_map(|region| &region.members);
        if members.any(|it| it.member == member.name() && config.has_addresses(&it.addresses)) {
            return parent_records(&status);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(Failure::unavailable("the node has not published its addresses yet", "run the same command again"))
}

/// The records are not indented, because a zone file would then give them the owner of the line before.
pub(super) fn print_records(records: &[Record]) {
    outln!("\nthe parent zone needs these records; add them once your last region has joined:");
    records.iter().for_each(|record| outln!("{record}"));
}
