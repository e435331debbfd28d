//! The command line of `longshore-node`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::LazyLock;

use clap::{Args, Parser, Subcommand};
use domain::{MemberName, RegionName};

use crate::config::Source;

const EXAMPLES: &str = "\
Examples:
  longshore-node --config /etc/longshore/node.toml   run the node
  longshore-node config example > node.toml          create a configuration file
  longshore-node config check                        validate it without starting the node
  longshore-node store check                         test the configured bucket
  longshore-node store format --replace              empty a corrupt blob store
  longshore-node store move --to new.toml            migrate the blobs to another disk or bucket
  longshore-node compact                             shrink the files of a stopped node
  longshore-node recover                             recover from permanent loss of quorum
  longshore-node restore --from DIR --region paris   restore the cluster from a backup
  longshore-node log | grep team/app                 search the Raft log of a stopped node

A new node waits for `cluster-cli init` or `cluster-cli join`, unless bootstrap.mode is set.
`cluster-cli dev` runs a whole cluster on one machine.

Exit codes: 0 success or clean shutdown, 1 failure, 2 usage error, 64 invalid configuration (nothing was started),
75 a subsystem failed at runtime (restart the node)";

const RESTORE_HELP: &str = "\
Examples:
  longshore-node restore --from s3://backups/longshore --region paris --key-file backup.key
  longshore-node restore --from /mnt/backups --region paris --key-file backup.key --at 3h --drill

On an empty machine, run it as root. It then writes /etc/longshore/node.toml with the cluster's name, TLS and DNS, and
starts the service. With --config, it uses that file, or writes it if it does not exist, and you start the node.";

const _: () = assert!(version::FORMAT_LEVEL == state::FORMAT_LEVEL, "update version::FORMAT_LEVEL");

static VERSION: LazyLock<String> = LazyLock::new(|| {
    let warning = if cfg!(feature = "planted") { " WITH AN INJECTED BUG, for testing only" } else { "" };
    format!("{}{warning}", version::summary())
});

/// One node of the Longshore registry.
#[derive(Debug, Parser)]
#[command(name = "longshore-node", version = VERSION.as_str(), after_help = EXAMPLES)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Arguments {
    /// A maintenance command to run instead of the server.
    #[command(subcommand)]
    pub command: Option<NodeCommand>,
    #[command(flatten)]
    pub run: RunOptions,
}

/// Options that select the configuration file.
#[derive(Args, Clone, Debug, Default)]
pub struct ConfigFile {
    /// Configuration file. Default: node.toml or else the LONGSHORE_* variables; for a subcommand, finally
    /// /etc/longshore/node.toml
    #[arg(long, value_name = "FILE", env = "LONGSHORE_CONFIG")]
    pub config: Option<PathBuf>,
    /// Only warn about unknown keys, for example after a rollback to an older release
    #[arg(long)]
    pub allow_unknown_config: bool,
}

impl ConfigFile {
    pub(crate) fn source(&self) -> Source {
        Source::select(self.config.as_deref(), self.allow_unknown_config)
    }

    /// The configuration of a subcommand.
    pub(crate) fn source_or_installed(&self) -> Source {
        let source = self.source();
        source.installed_instead().filter(|_| self.config.is_none()).unwrap_or(source)
    }
}

/// Options for running the server.
#[derive(Args, Clone, Debug)]
pub struct RunOptions {
    #[command(flatten)]
    pub file: ConfigFile,
    /// Stop when standard input closes, so that the node exits with its parent process
    #[arg(long, hide = true)]
    pub stop_when_stdin_closes: bool,
}

#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// Validate a configuration file, or print an example
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Test, format or migrate the blob store
    #[command(subcommand)]
    Store(StoreCommand),
    /// Reclaim unused disk space in the Raft log and state files of a stopped node
    Compact(ConfigFile),
    /// Make this stopped node the cluster's only member, after quorum is permanently lost
    Recover {
        #[command(flatten)]
        file: ConfigFile,
        /// Confirm that all other nodes are removed and must rejoin
        #[arg(long)]
        yes: bool,
    },
    /// List, check or download scheduled backups
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Restore the cluster from a backup, with this node as its first member
    #[command(after_help = RESTORE_HELP)]
    Restore(RestoreOptions),
    /// Discard the identity, Raft log and metadata of a stopped node, so that it can rejoin with its existing blobs
    Reset {
        #[command(flatten)]
        file: ConfigFile,
        /// Confirm that this node's identity and metadata are discarded
        #[arg(long)]
        yes: bool,
    },
    /// Print the Raft log of a stopped node as JSON lines, oldest entry first
    Log {
        #[command(flatten)]
        file: ConfigFile,
        /// First revision to print
        #[arg(long, value_name = "REVISION", default_value_t = 0)]
        from: u64,
    },
    /// Print a shell completion script
    Completions {
        /// Shell that will load the script
        shell: clap_complete::Shell,
    },
    /// Write the man pages
    Man {
        /// Directory for the pages; it is created if necessary
        #[arg(value_name = "DIR")]
        directory: PathBuf,
    },
}

#[derive(Args, Clone, Debug)]
pub struct RestoreOptions {
    /// A file that `cluster-cli backup` wrote. It has only the metadata
    #[arg(value_name = "FILE", conflicts_with_all = ["from", "at"])]
    pub backup: Option<PathBuf>,
    /// Directory or bucket URL of the scheduled backups, or one backup in it. The backup.bucket_* keys say how to reach
    /// a bucket. Default: backup.directory or backup.bucket
    #[arg(long, value_name = "DESTINATION")]
    pub from: Option<String>,
    /// Use the last backup up to this UTC time, or of at least this age. Default: the newest intact backup
    #[arg(long, value_name = "TIME", value_parser = past_time)]
    pub at: Option<u64>,
    /// Region that this node will serve
    #[arg(long, value_name = "NAME", value_parser = RegionName::parse)]
    pub region: RegionName,
    /// Member of that region that this node becomes. Default: the only one, or the one with the region's name
    #[arg(long, value_name = "NAME", value_parser = MemberName::parse)]
    pub member: Option<MemberName>,
    /// Make a copy for practice, which only reads the backup, contacts nothing else, and which no node can join
    #[arg(long)]
    pub drill: bool,
    /// Address of this machine on which the node listens, for a new configuration file. Default: its only address
    #[arg(long, value_name = "IP")]
    pub address: Option<IpAddr>,
    /// Address at which clients and other regions reach this machine, if it is behind NAT
    #[arg(long, value_name = "IP")]
    pub public_address: Option<IpAddr>,
    /// Any other key for a new configuration file, such as backup.bucket_endpoint=URL (repeatable)
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setup::setting)]
    pub settings: Vec<(String, toml::Value)>,
    #[command(flatten)]
    pub keys: BackupKeys,
    #[command(flatten)]
    pub file: ConfigFile,
}

fn past_time(text: &str) -> Result<u64, &'static str> {
    domain::calendar::parse_past_time(text, runtime::clock::wall_ms())
}

/// What `restore` does with the cluster's keys in a backup.
#[derive(Args, Clone, Debug)]
pub struct BackupKeys {
    /// The key file that was given to `cluster-cli backup`, or set as backup.key_file
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Ignore the keys in the backup, because the key file is lost
    #[arg(long, conflicts_with = "key_file")]
    pub without_keys: bool,
}

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Print the names of the backups in backup.directory or backup.bucket, oldest first
    List(ConfigFile),
    /// Check that a backup in backup.directory or backup.bucket can be restored
    Check {
        /// A name that `backup list` printed. Default: the newest complete backup of any member
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// Read every byte of the blobs, instead of comparing their sizes
        #[arg(long)]
        deep: bool,
        #[command(flatten)]
        file: ConfigFile,
    },
    /// Copy a backup's metadata from backup.directory or backup.bucket to a file, for `restore`
    Fetch {
        /// Output file. It must not exist yet
        #[arg(value_name = "FILE")]
        output: PathBuf,
        /// A name that `backup list` printed. Default: the newest intact backup of any member
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        #[command(flatten)]
        file: ConfigFile,
    },
}

#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Validate a configuration file and report all errors
    Check(ConfigFile),
    /// Print a commented example configuration
    Example,
}

#[derive(Debug, Subcommand)]
pub enum StoreCommand {
    /// Test the capabilities and speed of the configured bucket; test objects are deleted afterwards
    Check(ConfigFile),
    /// Reformat the blob store: local blobs are discarded and replicated again from other members
    Format {
        #[command(flatten)]
        file: ConfigFile,
        /// Confirm that every blob in the store is discarded
        #[arg(long)]
        replace: bool,
    },
    /// Continue with the configured disk or bucket after the blob store or its STORE file was lost; deletes nothing
    Adopt {
        #[command(flatten)]
        file: ConfigFile,
        /// Confirm that the previous store is not merely unmounted
        #[arg(long)]
        yes: bool,
    },
    /// Migrate the blobs to another disk or bucket: run once while the node is up, then stop it and run with --finish
    Move {
        #[command(flatten)]
        file: ConfigFile,
        /// New configuration file, identical except for storage.blobs or storage.bucket
        #[arg(long, value_name = "FILE")]
        to: PathBuf,
        /// Copy the remaining blobs and make the destination the active store
        #[arg(long)]
        finish: bool,
        /// Finish even if some blobs are unreadable; they are not migrated
        #[arg(long, requires = "finish")]
        leave_unreadable: bool,
    },
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn help_lists_every_exit_code() {
        let help = Arguments::command().render_long_help().to_string();
        for code in [
            "0 success or clean shutdown",
            "1 failure",
            "2 usage error",
            "64 invalid configuration",
            "75 a subsystem failed",
        ] {
            assert!(help.contains(code), "{code}: {help}");
        }
    }
}
