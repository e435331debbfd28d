//! The disaster recovery commands `longshore-node recover`, `restore` and `reset`, which run on a stopped node.

mod choose;
mod keys;
pub(crate) mod machine;
mod running_nodes;

use std::collections::BTreeSet;

use admin::registries::remotes::report::describe_pause;
use admin::secrets::{self, SealedSecret};
use backup::Location;
use blobs::BucketConfig;
use consensus::SealKeys;
use consensus::bootstrap::{self, RecoveryReport};
use domain::Role;
use domain::text::shell_word;
use state::rows::RemoteKind;
use state::{Batch, View};

use self::choose::{Origin, choose};
pub(crate) use self::keys::Key;
use crate::arguments::RestoreOptions;
use crate::config::Config;
use crate::output::{CommandResult, fail, note};
use crate::rejoin::member_options;
use crate::server::{consensus_config, format_store, socket_path};
use crate::service_checks::former_nodes;
use crate::{restore_source, seal};

const REVOCATIONS_WARNING: &str = "warning: revocations since the backup are undone. Removed users, robots, operators \
     and grants are back, and so are old passwords and deleted tags. Later blocks are gone. Review \
     `cluster-cli access show`, `cluster-cli operator list` and `cluster-cli block list`.\n";
const DRILL_NOTE: &str = "this is a drill: the node contacts nothing outside but its backup, keeps blobs only in \
     storage.data, and takes no backups. No region can join it.\n";

/// What the operator has to know about the recovered state.
#[derive(Default)]
struct Findings {
    paused: Vec<String>,
    secrets: Vec<SealedSecret>,
    owners: BTreeSet<String>,
    /// The destination from which the node reads the blobs.
    blob_source: Option<String>,
}

impl Findings {
    /// Pauses the jobs that would act on outdated metadata, before the node can run any.
    fn prepare(&mut self, config: &Config, view: &View, batch: &mut Batch) -> Result<(), Box<dyn std::error::Error>> {
        if tls::drill::is_active() {
            config.mark_drill()?;
        }
        former_nodes::record(config, &view.nodes()?)?;
        for row in mirror::paused_by_restore(view)? {
            self.paused.push(describe_pause(RemoteKind::Mirror, &row.name));
            batch.pause_mirror(row)?;
        }
        for row in import::paused_by_restore(view, tls::drill::is_active())? {
            self.paused.push(describe_pause(RemoteKind::Import, &row.name));
            batch.pause_import(row)?;
        }
        self.secrets = secrets::sealed(view)?;
        let owners = view.operators()?.into_iter().filter(|row| row.role == Role::Own && row.until_ms.is_none());
        self.owners = owners.map(|row| row.name).collect();
        Ok(())
    }
}

/// The consensus configuration, including the node's seal keys.
fn config_with_seals(config: &Config) -> CommandResult<consensus::Config> {
    seal::read(config).map(|seals| consensus_config(config, seals)).map_err(|error| fail(error, seal::HINT))
}

/// An unreachable store does not stop a recovery. The clock alone then decides the incarnation.
fn config_for_new_incarnation(config: &Config) -> CommandResult<consensus::Config> {
    let newest = blobs::newest_incarnation(&config.blobs_directory(), config.bucket().as_ref()).unwrap_or_default();
    Ok(consensus::Config { store_incarnation: newest.0, ..config_with_seals(config)? })
}

pub(crate) fn recover(config: &Config) -> CommandResult<String> {
    let hint =
        "run `cluster-cli recover` to find the most up-to-date surviving node; stop it, then run this on its machine";
    running_nodes::check_recovery(config)?;
    let mut findings = Findings::default();
    let recovered = bootstrap::recover(&config_for_new_incarnation(config)?, &mut |view, batch| {
        findings.prepare(config, view, batch)
    });
    let recovered = recovered.map_err(|error| fail(error, hint))?;
    Ok(summary("recovered", &recovered, &findings)
        + "next: start this node.\n"
        + &next_steps(&recovered, &findings, config))
}

pub(crate) struct Restored {
    pub(crate) summary: String,
    /// What is left to do once the node runs.
    pub(crate) steps: String,
    /// The destination, if it is a bucket.
    pub(crate) bucket: Option<BucketConfig>,
}

pub(crate) fn restore(mut config: Config, options: &RestoreOptions, mut key: Key) -> CommandResult<Restored> {
    let is_drill = options.drill;
    // A drill forgets the configured destination.
    let origin = options.backup.is_none().then(|| Origin::parse(&config, options.from.as_deref())).transpose()?;
    if let (Key::Unset, Some(file)) = (&key, config.backup.key_file.as_ref().filter(|file| file.exists()))
        && origin.is_some()
    {
        key = Key::read_configured(file)?;
    }
    if is_drill {
        config.enter_drill();
    } else if config.is_drill() {
        let message = format!("{} holds a restore drill", config.storage.data.display());
        return Err(fail(message, "delete that directory before a real restore, or add --drill"));
    }
    let config = &config;
    let warn = |line: String| note(&line);
    let chosen = origin.as_ref().map(|origin| choose(&config.storage.data, origin, options.at, &key, warn));
    let chosen = chosen.transpose()?;
    // A drill writes nothing to the destination.
    let pinned = chosen.as_ref().filter(|_| !is_drill).map(|chosen| chosen.file.as_str());
    let location = origin.as_ref().map(|origin| &origin.location);
    let backup = chosen.as_ref().map(|chosen| &chosen.download.0).or(options.backup.as_ref());
    let has_blobs = chosen.as_ref().is_some_and(|chosen| chosen.has_blobs);
    let blob_source = location.filter(|_| has_blobs).map(ToString::to_string);
    let mut findings = Findings { blob_source, ..Findings::default() };
    let restored = bootstrap::restore(
        &config_for_new_incarnation(config)?,
        backup.expect("a destination is read unless a file is given"),
        (&options.region, options.member.as_ref()),
        &|cluster, addresses| running_nodes::check_restore(config, cluster, addresses),
        format_store(config),
        |sealed| key.open(sealed),
        &mut |view, batch| {
            restore_source::record(config, location, pinned)?;
            findings.prepare(config, view, batch)
        },
    );
    let restored = restored.map_err(|error| fail(&error, &restore_hint(&error, is_drill)))?;
    let summary =
        chosen.map(|chosen| chosen.description).unwrap_or_default() + &summary("restored", &restored, &findings);
    let bucket = if let Some(Location::Bucket(bucket)) = location { Some(bucket.clone()) } else { None };
    if is_drill {
        return Ok(Restored { summary: summary + DRILL_NOTE, steps: drill_steps(config), bucket });
    }
    let mut steps = next_steps(&restored, &findings, config);
    if restored.has_certificates && !restored.has_lost_keys {
        steps += "Operators stay logged in, unless the keys were rotated after the backup. Every `leave`, \
                  `join --replace` and `recover` rotates them. If `cluster-cli` says that you are not logged in:\n";
        steps += &login_steps(&findings, config);
    }
    Ok(Restored { summary: summary + REVOCATIONS_WARNING, steps, bucket })
}

fn restore_hint(error: &bootstrap::Error, is_drill: bool) -> String {
    match error {
        bootstrap::Error::AlreadyMember { .. } if is_drill => {
            "set storage.data to an empty directory for the drill".to_owned()
        }
        bootstrap::Error::AlreadyMember { .. } => {
            let reset = consensus::node_command("reset --yes");
            format!("to replace its metadata and keep its blobs, stop the node, run {reset}, and retry")
        }
        _ => "fix the cause and retry; no other node was affected".to_owned(),
    }
}

pub(crate) fn reset(config: &Config, is_service: bool) -> CommandResult<String> {
    let hint = if is_service {
        "stop the node first with `sudo systemctl stop longshore`"
    } else {
        "stop the node first, and pass its configuration with --config"
    };
    let sudo = if is_service { "sudo " } else { "" };
    running_nodes::check_reset(config)?;
    let reset = bootstrap::reset(&consensus_config(config, SealKeys::default())).map_err(|error| fail(error, hint))?;
    let former = reset.former.as_ref();
    let region = former.map_or("REGION", |it| it.region.as_str());
    let options = former.map_or("--region REGION".to_owned(), |it| member_options(&it.region, &it.member, None));
    let node = former.map_or("NODE".to_owned(), |it| it.node.to_string());
    let mut text = format!(
        "the node was reset. Its blobs are kept. Its metadata was moved to {}. Keep that until you have \
         checked your images.\n",
        reset.folder.display()
    );
    let replace_hint = format!("If the cluster was not recovered and still lists this node, add --replace {node}.\n");
    // After a purge, the service has the package's loopback addresses. `join` replaces them unless the node runs.
    if is_service && !reset.was_alone && config.peer.listen.ip().is_loopback() && !config.peer.insecure {
        text += &format!("next: leave the service stopped, and join again with {options}.\n");
        let command = format!("sudo cluster-cli token create --join --region {region}");
        return Ok(text + &step(&command, "on a member; prints the command for this machine") + &replace_hint);
    }
    if reset.was_alone {
        text += "next: this was the only node. Unless the cluster already runs on another machine, restore the newest \
                 backup, with --key-file if it has keys:\n";
        text += &step(&format!("longshore-node restore BACKUP {options}"), "with this configuration");
    }
    text += if reset.was_alone { "If it does run elsewhere:" } else { "next:" };
    text += " start the node, then rejoin. ADDRESS is the peer address of a running member.\n";
    if is_service {
        text += &step("sudo systemctl start longshore", "on this machine");
    }
    let has_certificates = !config.peer.insecure;
    if has_certificates {
        let command = format!("{sudo}cluster-cli token create --join --region {region} --endpoint ADDRESS");
        text += &step(&command, "as an owner; prints TOKEN");
    }
    // Behind NAT, the advertised address is not one of this machine.
    let address = if is_service { config.peer.listen.to_string() } else { config.peer_address() };
    text +=
        &step(&(sudo.to_owned() + &join_command("ADDRESS", &address, &options, has_certificates)), "on this machine");
    Ok(text + &replace_hint)
}

fn summary(outcome: &str, recovered: &RecoveryReport, findings: &Findings) -> String {
    let RecoveryReport { cluster, incarnation, node, member, revision, uncommitted_entries, .. } = recovered;
    let has_siblings = recovered.others.iter().any(|(row, _)| row.region_name == recovered.region);
    let others = if has_siblings { "members" } else { "regions" };
    let mut text = format!(
        "cluster {cluster} {outcome} with {member} (node {node}) as its only member, incarnation {incarnation}\n\
         kept: everything up to revision {revision}"
    );
    if *uncommitted_entries > 0 {
        text += &format!("; the last {uncommitted_entries} may not have been acknowledged");
    }
    match (recovered.first_corrupt, &findings.blob_source) {
        (Some(first), _) => text += &format!("\nlost: revision {first}, which is corrupt here, and all after it\n"),
        (None, Some(source)) => {
            text += &format!(
                "\nmissing: later writes\nThe node serves pulls while it copies the blobs. Keep {source} readable \
                 until `cluster-cli status` no longer shows the restore.\n"
            );
        }
        (None, None) => text += &format!("\nmissing: later writes, and blobs that only other {others} hold\n"),
    }
    if recovered.has_lost_keys {
        text += "not restored: the cluster's keys (`cluster-cli backup --key-file` includes them)\n";
        let mut effects = vec!["every operator has to log in again".to_owned()];
        effects.extend(findings.secrets.iter().map(SealedSecret::describe_loss));
        text.extend(effects.iter().map(|effect| format!("  - {effect}\n")));
    }
    text.extend(findings.paused.iter().map(|paused| format!("warning: {paused}\n")));
    text
}

fn drill_steps(config: &Config) -> String {
    let local = shell_word(&format!("unix:{}", socket(config)));
    format!(
        "Pull from {}. Always pass the node's socket, because the saved endpoints lead to the real cluster:\n{}\
         To end the drill, stop the node and delete {}.\n",
        config.public_url(),
        step(&format!("cluster-cli status --endpoint {local}"), "here"),
        config.storage.data.display()
    )
}

fn next_steps(recovered: &RecoveryReport, findings: &Findings, config: &Config) -> String {
    let (peer, local) = (config.peer_address(), shell_word(&format!("unix:{}", socket(config))));
    let mut text = String::new();
    if recovered.has_lost_keys {
        text += "Log in again:\n";
        text += &login_steps(findings, config);
    }
    if !recovered.others.is_empty() {
        text += "Stop each other node, run `longshore-node reset --yes` with its configuration if it still \
                 has metadata, and start it. ";
        if config.http.cluster_certificate {
            text += "On a new machine, only run `join`, with sudo and without --node. ";
        }
        text += "To rejoin:\n";
    }
    for (row, address) in &recovered.others {
        let region = &row.region_name;
        if recovered.has_certificates {
            let command = format!("cluster-cli token create --join --region {region} --endpoint {local}");
            text += &step(&command, "here; prints TOKEN");
        }
        let options = member_options(region, &row.name, row.zone.as_ref());
        let join = join_command(&peer, address, &options, recovered.has_certificates);
        text += &step(&(join + if row.witness { " --witness" } else { "" }), &format!("in {}", row.name));
    }
    if findings.blob_source.is_none() {
        text += "If blob stores are lost, load your exports with `cluster-cli import start restore --restore --from \
                 NEWEST --base FULL --wait`, and then run `cluster-cli import finish restore`.\n";
    }
    text += "When all blobs are back, check that none is missing:\n";
    text += &step(&format!("cluster-cli verify --endpoint {local}"), "here");
    text +=
        "Nodes keep the blob files that this metadata does not know. Once you are sure that you need none of them:\n";
    text + &step(&format!("cluster-cli recover --confirm --endpoint {local}"), "here")
}

/// Logging in under another name would rename the operator.
fn login_steps(findings: &Findings, config: &Config) -> String {
    let name = shell_word(findings.owners.first().map_or("owner", String::as_str));
    let comment =
        if findings.owners.len() > 1 { "here, with your own name; prints TOKEN" } else { "here; prints TOKEN" };
    step(&format!("cluster-cli recover-admin {name} --socket {}", shell_word(&socket(config))), comment)
        + &step(&format!("cluster-cli login {} TOKEN", shell_word(&config.peer_address())), "on the owner's machine")
}

fn join_command(peer: &str, node: &str, options: &str, has_certificates: bool) -> String {
    let auth_flag = if has_certificates { "--token TOKEN" } else { "--insecure" };
    format!("cluster-cli join {} --node {} {options} {auth_flag}", shell_word(peer), shell_word(node))
}

/// A line that can be pasted into a shell.
fn step(command: &str, comment: &str) -> String {
    format!("  {command}  # {comment}\n")
}

fn socket(config: &Config) -> String {
    let path = socket_path(config);
    std::path::absolute(&path).unwrap_or(path).display().to_string()
}
