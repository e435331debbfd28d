//! Sets a machine up for `init` and `join`, and finds the node that is installed on it.

pub(super) mod first;
pub(super) mod inherit;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use setup::config::NodeConfig;
use setup::{CONFIG_PATH, Machine, SetupArgs};

use super::dns::rpc::dns_status;
use super::dns::{Record, parent_records};
use super::members::NewMemberArgs;
use crate::keys::env_path;
use crate::output::{errln, outln};
use crate::{Endpoints, Exit, Failure};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const POLLS_MAX: usize = 300;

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

/// Checks the machine, writes the configuration and starts the node. Returns the configuration that is in effect.
async fn install(machine: &Machine, args: &SetupArgs, planned: &NodeConfig) -> Result<NodeConfig, Failure> {
    let (text, config) = machine.reconcile(planned)?;
    let read = |file: &PathBuf| std::fs::read(file).map_err(|error| Failure::io("read", file, &error, ""));
    let credentials = args.bucket_credentials.as_ref().map(read).transpose()?;
    machine.check(&config, credentials.as_deref(), args).await?;
    if args.dry_run {
        outln!("{text}");
        errln!("this would be {}; {}", machine.path.display(), config.describe_ports());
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
