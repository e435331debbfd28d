//! `namespace`: creates, lists, shows and removes the prefixes that teams run themselves.

use std::time::Duration;

use clap::{Args, Subcommand};
use policy::QuotaLimits;
use proto::admin::{
    CreateNamespaceRequest, ListNamespacesRequest, ListNamespacesResponse, Namespace, RemoveNamespaceRequest,
    ShowNamespaceRequest,
};
use tokio::time::Instant;

use crate::client::CallOptions;
use crate::commands::delete::{STALL_TIMEOUT, tag_list};
use crate::commands::listing::{self, ListOptions, QUERY};
use crate::output::{errln, table, units};
use crate::{Client, CommonArgs, Failure, Progress, value_parsers};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The node first reads the whole namespace.
const CHANGE: CallOptions = CallOptions { is_write: true, ..QUERY };

#[derive(Debug, Subcommand)]
pub(crate) enum NamespaceCommand {
    /// Create a namespace for a team
    Create {
        #[command(flatten)]
        target: Target,
        /// A user or @GROUP that manages the namespace. May be repeated
        #[arg(long, value_name = "NAME")]
        admin: Vec<String>,
        /// Storage limits, as in `policy set --quota`
        #[arg(long, value_name = "SIZE,…", value_parser = QuotaLimits::parse)]
        quota: Option<QuotaLimits>,
        /// Take over the trash of the removed namespace of this name, so that its images can be restored
        #[arg(long)]
        keep_trash: bool,
    },
    /// List the namespaces that you may pull from, push to or manage
    List(ListOptions),
    /// Show a namespace's admins, size and settings
    Show(Target),
    /// Remove a namespace with its robots, groups, grants, webhooks and settings. Its images go to the trash
    Remove(Remove),
}

#[derive(Args, Debug)]
pub(crate) struct Target {
    /// A repository prefix, such as payments
    #[arg(value_name = "NAMESPACE", value_parser = parse_name)]
    namespace: String,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Remove {
    #[command(flatten)]
    target: Target,
    /// Delete the images and the trash permanently, which frees the name for another team
    #[arg(long)]
    purge: bool,
    /// Also delete the images that have an immutable tag or a retention hold
    #[arg(long)]
    force: bool,
}

pub(crate) fn parse_name(text: &str) -> Result<String, String> {
    value_parsers::repository(text.strip_suffix('/').unwrap_or(text)).map(|name| name.to_string())
}

impl Target {
    async fn fetch(&self) -> Result<Namespace, Failure> {
        let request = ShowNamespaceRequest { namespace: self.namespace.clone() };
        self.common.endpoints.call(QUERY, &request, Client::show_namespace).await
    }
}

pub(crate) async fn run(command: NamespaceCommand) -> Result<(), Failure> {
    match command {
        NamespaceCommand::Create { target: Target { namespace, common }, admin, quota, keep_trash } => {
            let quota = quota.map(Into::into);
            let request = CreateNamespaceRequest { namespace, admins: admin, quota, keep_trash, may_exist: false };
            let response = common.endpoints.call(CHANGE, &request, Client::create_namespace).await?;
            let revision = units::thousands(response.revision);
            let text = format!("created the namespace {} at revision {revision}\n", request.namespace);
            common.output.print(&response, |_| text)
        }
        NamespaceCommand::List(options) => {
            let request = |after, limit| ListNamespacesRequest { after, limit };
            options.print(request, Client::list_namespaces, render_list).await
        }
        NamespaceCommand::Show(target) => {
            let found = target.fetch().await?;
            if found.state == "none" && found.settings.is_empty() && found.repositories + found.trash_bytes == 0 {
                let message = format!("there is no namespace `{}`", found.name);
                return Err(Failure::usage(message, "run `cluster-cli namespace list` to check the name"));
            }
            target.common.output.print(&found, |_| render(&found))
        }
        NamespaceCommand::Remove(options) => remove(options).await,
    }
}

async fn remove(Remove { target, purge, force }: Remove) -> Result<(), Failure> {
    let name = &target.namespace;
    let request = RemoveNamespaceRequest { namespace: name.clone(), purge, force };
    let revision = target.common.endpoints.call(CHANGE, &request, Client::remove_namespace).await?.revision;
    let left = await_removal(&target).await?;
    target.common.output.print(&left, |_| format!("removed the namespace {name}\n"))?;
    if left.state == "removed" {
        errln!(
            "next: to restore the images, run `cluster-cli namespace create {name} --keep-trash`, and then \
             `cluster-cli trash restore {name} --recursive --since {revision}`"
        );
        errln!("next: to free the name and the space now, run `cluster-cli namespace remove {name} --purge`");
    }
    Ok(())
}

async fn await_removal(target: &Target) -> Result<Namespace, Failure> {
    let progress = Progress::stderr();
    let mut last = Namespace::default();
    let mut deadline = Instant::now() + STALL_TIMEOUT;
    while Instant::now() < deadline {
        // Calls fail during an election, after which the new leader continues.
        match target.fetch().await {
            Ok(left) if left.state != "removing" => return Ok(left),
            Ok(left) if left != last => {
                progress.show(&format!("{} left", units::count(left.manifests, "manifest")));
                deadline = Instant::now() + STALL_TIMEOUT;
                last = left;
            }
            _ => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let hint = "it continues while the cluster has a leader; follow it with `cluster-cli namespace list`";
    Err(Failure::unavailable("the removal has reported no progress for two minutes", hint))
}

fn render_list(all: &ListNamespacesResponse, colour: bool) -> String {
    let rows = all.items.iter().map(|it| {
        let public = if it.public { "yes" } else { "no" };
        let admins = if it.limited { "(hidden)".to_owned() } else { listing::names(&it.admins, false) };
        vec![it.name.clone().into(), it.state.clone().into(), public.into(), admins.into()]
    });
    table::render_or("no namespaces found", &["NAMESPACE", "STATE", "PUBLIC", "ADMINS"], rows, colour)
}

fn render(found: &Namespace) -> String {
    let mut facts = vec![
        ("state", found.state.clone()),
        ("admins", listing::names(&found.admins, false)),
        ("repositories", format!("{}, with {}", units::thousands(found.repositories), units::count(found.tags, "tag"))),
        ("size", format!("{}, and {} in the trash", units::bytes(found.size_bytes), units::bytes(found.trash_bytes))),
        ("last push", listing::time(found.pushed_at_ms)),
        ("placement", found.placement.join(", ")),
    ];
    facts.extend(found.quotas.iter().map(|quota| ("quota", listing::describe_quota(quota))));
    facts.extend(found.settings.iter().map(|it| (it.kind.as_str(), tag_list(&it.names, it.count, 10))));
    format!("{}\n{}", found.name, listing::facts(&facts))
}
