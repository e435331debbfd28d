//! The list of commands. Each module holds the arguments, admin API calls and output of one command group.

mod access;
mod account;
mod activity;
mod backup;
mod bench;
mod block;
mod cert;
mod cordon;
mod debug;
mod delete;
mod deployed;
mod dev;
mod dns;
mod doctor;
mod export;
mod gate;
mod grant;
mod group;
mod image;
mod import;
mod init;
mod join;
mod latency;
mod leave;
mod limit;
pub(crate) mod listing;
mod login;
pub(crate) mod manual;
mod members;
mod merge_region;
mod mirror;
mod namespace;
mod node;
mod operator;
mod pause;
mod policies;
mod recover;
mod regions;
mod remote;
mod repo;
mod robot;
mod role;
mod rotate_keys;
mod scan;
mod search;
pub(crate) mod setup;
mod signer;
mod site;
mod sso;
pub(crate) mod status;
mod sync;
mod tags;
mod token;
mod transfer_leader;
mod trash;
mod uploads;
mod upstream;
mod usage;
mod user;
mod verify;
mod wait;

use clap::Subcommand;

use self::activity::{audit, events, pulls, webhook};
use self::policies::{apply, gc, policy};
use crate::{CommonArgs, Endpoints, Failure};

/// The sections of `--help` and of the CLI reference. Every command belongs to exactly one.
pub(crate) const GROUPS: &[(&str, &[&str])] = &[
    ("Cluster setup", &["dev", "init", "token", "join", "leave", "merge-region"]),
    ("Monitoring", &["status", "regions", "events", "audit", "pulls", "refusals", "webhook", "bench"]),
    (
        "Images and policies",
        &[
            "repo", "tags", "image", "search", "usage", "scan", "wait", "trash", "deployed", "policy", "apply", "gc",
            "uploads",
        ],
    ),
    ("Signatures and gates", &["signer", "gate", "block"]),
    ("Other registries", &["upstream", "import", "mirror", "export", "site"]),
    ("Registry access", &["namespace", "user", "robot", "group", "grant", "revoke", "role", "limit", "sso", "access"]),
    ("Logins and operators", &["login", "logout", "whoami", "operator", "rotate-keys"]),
    ("TLS and DNS", &["cert", "dns"]),
    ("Latency", &["lease", "timing", "leader"]),
    ("Maintenance", &["cordon", "uncordon", "pause", "resume", "transfer-leader", "node"]),
    ("Backup and repair", &["backup", "restore", "verify", "sync", "recover", "recover-admin"]),
    ("Diagnostics", &["doctor", "debug"]),
    ("Shell integration", &["completions", "man"]),
];

#[derive(Debug, Subcommand)]
pub(crate) enum CliCommand {
    /// Run a multi-region cluster on this machine for evaluation or development
    Dev(dev::args::Dev),
    /// Create a new cluster on its first node
    Init(Box<init::Init>),
    /// Add a node to a cluster, as a new region, as another member of a region, or to replace a lost node
    Join(Box<join::Join>),
    /// Manage join tokens for new nodes
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Manage operators (cluster administrators)
    #[command(subcommand)]
    Operator(operator::OperatorCommand),
    /// Inspect registry permissions, and turn authentication on or off
    #[command(subcommand)]
    Access(access::AccessCommand),
    /// Manage registry users
    #[command(subcommand)]
    User(user::UserCommand),
    /// Manage robot accounts for CI and other automation
    #[command(subcommand)]
    Robot(robot::RobotCommand),
    /// Manage groups of users and robots
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// Manage the namespaces of teams
    #[command(subcommand)]
    Namespace(namespace::NamespaceCommand),
    /// Give registry accounts a role in the web console and the management API
    #[command(subcommand)]
    Role(role::RoleCommand),
    /// Limit the request rate and bandwidth of accounts, groups and anonymous clients
    #[command(subcommand)]
    Limit(limit::LimitCommand),
    /// Configure single sign-on (OIDC) for registry users
    #[command(subcommand)]
    Sso(sso::SsoCommand),
    /// Grant repository permissions to a user, a robot, a group or all clients
    Grant(grant::GrantSet),
    /// Revoke repository permissions
    Revoke(grant::GrantRevoke),
    /// Rotate the cluster CA, the cluster encryption key and the token signing key
    #[command(after_help = rotate_keys::ROTATE_KEYS_HELP)]
    RotateKeys(Endpoints),
    /// Show who you are logged in as
    Whoami(CommonArgs),
    /// Log in with your registry account, or as an operator
    Login(login::Login),
    /// End the login of a registry account on this machine
    Logout(login::account::Logout),
    /// List who pulled an image, in all regions
    Pulls(pulls::Pulls),
    /// List refused pushes and pulls, with their reasons
    Refusals(account::Refusals),
    /// Regain owner access after all operator keys are lost (run on a node's machine)
    RecoverAdmin(operator::RecoverAdmin),
    /// Show or verify the audit log of pushes, deletions, grants and operator actions
    Audit(Box<audit::Audit>),
    /// Decommission a region or a member after replicating its blobs elsewhere
    Leave(leave::Leave),
    /// Make the members of one region members of another
    MergeRegion(merge_region::MergeRegion),
    /// Steer client traffic away from a region or a member, for example before maintenance
    Cordon(cordon::Cordon),
    /// Return a cordoned region or member to service
    Uncordon(cordon::Cordon),
    /// Manage the registry's TLS certificate: ACME, your own or self-signed
    #[command(subcommand)]
    Cert(cert::CertCommand),
    /// Show the event feed: pushes, deletions and completed image replication
    Events(events::Events),
    /// Manage webhooks
    #[command(subcommand)]
    Webhook(webhook::args::WebhookCommand),
    /// Manage the pull-through cache of Docker Hub and other registries
    #[command(subcommand)]
    Upstream(upstream::UpstreamCommand),
    /// Migrate from another registry, or copy it on a schedule
    #[command(subcommand)]
    Import(import::args::ImportCommand),
    /// Replicate pushes to another registry
    #[command(subcommand)]
    Mirror(mirror::MirrorCommand),
    /// Show the edge sites that follow this registry, and their lag
    #[command(subcommand)]
    Site(site::SiteCommand),
    /// Manage GeoDNS for the registry's hostname
    #[command(subcommand)]
    Dns(dns::args::DnsCommand),
    /// Pause background replication to a region or a member to save bandwidth
    Pause(pause::Pause),
    /// Resume background replication to a region or a member
    Resume(pause::Pause),
    /// List regions and their members
    Regions(CommonArgs),
    /// Show the health and replication status of all regions and members
    Status(status::Status),
    /// Manage repository policies: durability, placement, quotas, retention and immutable tags
    #[command(subcommand)]
    Policy(policy::args::PolicyCommand),
    /// Apply policies, robots, permissions, gates, webhooks, upstreams and mirrors from a file, or export them
    Apply(apply::Apply),
    /// Manage the keys and keyless identities whose signatures count
    #[command(subcommand)]
    Signer(signer::SignerCommand),
    /// Require signatures or clean scans before a tag moves or an image is pulled
    #[command(subcommand)]
    Gate(gate::GateCommand),
    /// Stop an image from being pulled or pushed in every repository, region and edge site
    #[command(subcommand)]
    Block(block::BlockCommand),
    /// Report the images that a cluster runs, so that nothing deletes them
    #[command(subcommand)]
    Deployed(deployed::DeployedCommand),
    /// Run or inspect retention and garbage collection
    #[command(subcommand)]
    Gc(gc::GcCommand),
    /// List, restore or purge deleted images and repositories
    #[command(subcommand)]
    Trash(trash::TrashCommand),
    /// List, inspect and delete repositories
    #[command(subcommand)]
    Repo(repo::RepoCommand),
    /// Scan images for vulnerabilities, and search the results
    #[command(subcommand)]
    Scan(scan::ScanCommand),
    /// Search repository names, tags and digests
    Search(search::Search),
    /// Show storage use by prefix, or list unused images
    Usage(usage::Usage),
    /// List, inspect and delete images, and show their replication status
    #[command(subcommand)]
    Image(image::ImageCommand),
    /// Wait until an image is replicated or scanned, or a region or member is ready or in sync
    Wait(wait::Wait),
    /// List, promote, delete and roll back tags, and show their history
    #[command(subcommand)]
    Tags(tags::TagsCommand),
    /// List or cancel a node's upload sessions
    #[command(subcommand)]
    Uploads(uploads::UploadsCommand),
    /// Manage a single node
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Run anti-entropy on a node: compare its blobs with the metadata and with other members
    Sync(sync::SyncNode),
    /// Check the integrity of tags, manifests and blobs in all regions
    Verify(verify::Verify),
    /// Back up the cluster metadata (tags, manifests, policies, blob locations) to a file
    Backup(backup::Backup),
    /// Bring a namespace or a repository back from a backup, as it was at a time
    Restore(import::restore::Restore),
    /// Write images to an OCI layout, for an air-gapped site or as a backup with blobs
    Export(export::Export),
    /// Print the steps to recover from a permanent loss of quorum
    Recover(recover::Recover),
    /// Transfer Raft leadership to another region or member
    TransferLeader(transfer_leader::TransferLeader),
    /// Manage the read leases that let members answer reads locally
    #[command(subcommand)]
    Lease(latency::lease::LeaseCommand),
    /// Show or set the cluster's Raft timeouts
    #[command(subcommand)]
    Timing(latency::timing::TimingCommand),
    /// Show or set where Raft leadership is placed
    #[command(subcommand)]
    Leader(latency::leader::LeaderCommand),
    /// Benchmark Longshore or any other OCI registry
    #[command(subcommand)]
    Bench(bench::args::BenchCommand),
    /// Check the network, clocks, certificates, stores and DNS of a cluster or a new node
    Doctor(doctor::Doctor),
    /// Collect information for a bug report
    #[command(subcommand)]
    Debug(debug::DebugCommand),
    /// Print a shell completion script
    Completions(manual::Completions),
    /// Write man pages to a directory
    Man(manual::Man),
}

#[expect(clippy::too_many_lines, reason = "one line for each command")]
pub(crate) async fn run(command: CliCommand, definition: fn() -> clap::Command) -> Result<(), Failure> {
    crate::client::required_role::check().await?;
    match command {
        CliCommand::Dev(options) => dev::run(options).await,
        CliCommand::Apply(options) => apply::run(options).await,
        CliCommand::Init(options) => init::init(*options).await,
        CliCommand::Join(options) => join::join(*options).await,
        CliCommand::Token(command) => token::run(command).await,
        CliCommand::Operator(command) => operator::run(command).await,
        CliCommand::Access(command) => access::run(command).await,
        CliCommand::User(command) => user::run(command).await,
        CliCommand::Robot(command) => robot::run(command).await,
        CliCommand::Role(command) => role::run(command).await,
        CliCommand::Limit(command) => limit::run(command).await,
        CliCommand::Sso(command) => sso::run(command).await,
        CliCommand::Namespace(command) => namespace::run(command).await,
        CliCommand::Group(command) => group::run(command).await,
        CliCommand::RecoverAdmin(options) => operator::recover_admin(options).await,
        CliCommand::Grant(options) => grant::grant(options).await,
        CliCommand::Revoke(options) => grant::revoke(options).await,
        CliCommand::RotateKeys(options) => rotate_keys::rotate_keys(options).await,
        CliCommand::Whoami(options) => login::whoami(options).await,
        CliCommand::Logout(options) => login::account::logout(options).await,
        CliCommand::Pulls(options) => pulls::run(options).await,
        CliCommand::Refusals(options) => account::refusals(options).await,
        CliCommand::Login(options) => login::login(options).await,
        CliCommand::Audit(options) => audit::audit(*options).await,
        CliCommand::Cert(command) => cert::run(command).await,
        CliCommand::Events(options) => events::run(options).await,
        CliCommand::Webhook(command) => webhook::run(command).await,
        CliCommand::Upstream(command) => upstream::run(command).await,
        CliCommand::Import(command) => import::run(command).await,
        CliCommand::Mirror(command) => mirror::run(command).await,
        CliCommand::Site(command) => site::run(command).await,
        CliCommand::Leave(options) => leave::leave(options).await,
        CliCommand::MergeRegion(options) => merge_region::merge(options).await,
        CliCommand::Cordon(options) => cordon::set_cordoned(options, true).await,
        CliCommand::Uncordon(options) => cordon::set_cordoned(options, false).await,
        CliCommand::Dns(command) => dns::run(command, setup::translated_address()).await,
        CliCommand::Pause(options) => pause::set_paused(options, true).await,
        CliCommand::Resume(options) => pause::set_paused(options, false).await,
        CliCommand::Regions(options) => regions::regions(options).await,
        CliCommand::Status(options) => status::status(options).await,
        CliCommand::Policy(command) => policy::run(command).await,
        CliCommand::Trash(command) => trash::run(command).await,
        CliCommand::Signer(command) => signer::run(command).await,
        CliCommand::Gate(command) => gate::run(command).await,
        CliCommand::Block(command) => block::run(command).await,
        CliCommand::Deployed(command) => deployed::run(command).await,
        CliCommand::Gc(command) => gc::run(command).await,
        CliCommand::Repo(command) => repo::run(command).await,
        CliCommand::Scan(command) => scan::run(command).await,
        CliCommand::Search(options) => search::search(options).await,
        CliCommand::Usage(options) => usage::usage(options).await,
        CliCommand::Image(command) => image::run(command).await,
        CliCommand::Wait(options) => wait::wait(options).await,
        CliCommand::Tags(command) => tags::run(command).await,
        CliCommand::Uploads(command) => uploads::run(command).await,
        CliCommand::Node(command) => node::run(command).await,
        CliCommand::Sync(options) => sync::sync(options).await,
        CliCommand::Export(options) => export::export(options).await,
        CliCommand::Backup(options) => backup::backup(options).await,
        CliCommand::Restore(options) => import::restore::run(options).await,
        CliCommand::Recover(options) => recover::recover(options).await,
        CliCommand::Verify(options) => verify::verify(options).await,
        CliCommand::TransferLeader(options) => transfer_leader::transfer(options).await,
        CliCommand::Lease(command) => latency::lease::run(command).await,
        CliCommand::Timing(command) => latency::timing::run(command).await,
        CliCommand::Leader(command) => latency::leader::run(command).await,
        CliCommand::Bench(bench) => bench::run(bench).await,
        CliCommand::Doctor(options) => doctor::run(options).await,
        CliCommand::Debug(command) => debug::run(command).await,
        CliCommand::Completions(options) => manual::completions(options),
        CliCommand::Man(options) => manual::man(options, definition()),
    }
}
