//! Turns pasted references into names within the registry, before the arguments are parsed into their types.
//!
//! An argument takes part through its value name, such as `IMAGE`, `REPOSITORY` or `PREFIX`. No command drops an
//! unknown host, because it could then show or change the wrong image. Only a query drops a tag. A short digest becomes
//! the complete one. A digest by itself also gets its repository, unless the value name is `IMAGE|DIGEST`.

use std::ffi::OsString;

use clap::{Arg, ArgMatches, Command, FromArgMatches as _};
use domain::image_name::{self, HOST_HINT, Pasted};
use domain::{Digest, ShortDigest};
use itertools::Itertools as _;
use proto::admin::{ExpandDigestRequest, ListRepositoriesRequest, ListTrashRequest, ShowDnsRequest};

use crate::commands::listing::QUERY;
use crate::output::warn;
use crate::{Client, Endpoints, Exit, Failure, READ};

/// The last words of the commands that only display something.
#[rustfmt::skip]
pub(super) const QUERIES: &[&str] = &[
    "list", "show", "status", "history", "explain", "find", "search", "usage", "events", "audit", "preview", "report",
    "overrides", "pulls", "refusals",
];

pub(super) fn value_name(arg: &Arg) -> &str {
    arg.get_value_names().and_then(|names| names.first()).map_or("", |name| name.as_str())
}

pub(super) fn takes_name(arg: &Arg) -> bool {
    let words = ["IMAGE", "REPOSITORY", "PREFIX", "TARGET", "CONDITION"];
    arg.get_action().takes_values() && words.iter().any(|word| value_name(arg).contains(word))
}

/// The same command line, but with any text as a name.
pub(super) fn with_raw_names(command: Command) -> Command {
    let accept_text = |arg: Arg| if takes_name(&arg) { arg.value_parser(clap::value_parser!(String)) } else { arg };
    command.mut_args(accept_text).mut_subcommands(with_raw_names)
}

/// Rewrites the names in `words`. `matches` are those words as [`with_raw_names`] parses them.
pub(super) async fn rewrite(
    mut command: &Command,
    mut matches: &ArgMatches,
    words: &[OsString],
) -> Result<Vec<OsString>, Failure> {
    while let Some((name, inner)) = matches.subcommand()
        && let Some(subcommand) = command.find_subcommand(name)
    {
        command = subcommand;
        matches = inner;
    }
    let mut rewritten = words.to_vec();
    for arg in command.get_arguments().filter(|arg| takes_name(arg)) {
        for value in matches.get_many::<String>(arg.get_id().as_str()).into_iter().flatten() {
            // The condition of `wait` is `KIND=IMAGE`.
            let text = value.split_once('=').map_or(value.as_str(), |(_, image)| image);
            let name = local_name(text, value_name(arg), command.get_name(), matches).await?;
            for (word, output) in words.iter().zip(&mut rewritten) {
                let start = word.to_str().and_then(|word| word.strip_suffix(text));
                if let Some(start) = start.filter(|start| start.is_empty() || start.ends_with('=')) {
                    *output = format!("{start}{name}").into();
                }
            }
        }
    }
    Ok(rewritten)
}

async fn local_name(text: &str, kind: &str, command: &str, matches: &ArgMatches) -> Result<String, Failure> {
    let is_query = QUERIES.contains(&command);
    let mut name = text;
    if let Some(pasted) = Pasted::parse(text)
        && let Ok(endpoints) = Endpoints::from_arg_matches(matches)
    {
        let endpoints = endpoints.quiet();
        if !is_query && kind.starts_with("PREFIX") && !text.contains([':', '@']) {
            // A mistaken setting must stay removable.
            if !matches!(command, "remove" | "revoke") {
                check_prefix(&endpoints, pasted).await?;
            }
            return Ok(text.to_owned());
        }
        name = match resolve(&endpoints, pasted, is_query, kind == "TARGET" && !is_query).await {
            // The target of an audit record can be any URL.
            Err(_) if is_query && kind == "TARGET" => text,
            // The name is valid as it is, and `wait` must outlast an outage.
            Err(Failure { exit: Exit::Unavailable, .. }) if !pasted.is_address && (is_query || kind == "CONDITION") => {
                text
            }
            resolved => resolved?,
        };
    }
    if is_query && kind == "TARGET" {
        // The target of an audit record is matched by its start, and may be long gone.
        return Ok(name.trim_end_matches('…').to_owned());
    }
    let name = complete_digest(name, kind, matches).await?;
    let drops_tag = is_query && matches!(kind, "REPOSITORY" | "PREFIX") && image_name::parse(&name).is_ok();
    Ok(if drops_tag { image_name::split(&name).0.to_owned() } else { name })
}

async fn complete_digest(name: &str, kind: &str, matches: &ArgMatches) -> Result<String, Failure> {
    let needs_repository = kind != "IMAGE|DIGEST";
    let (before, digest, after) = match ShortDigest::split(name) {
        Some((before, short, after)) => (before, short.to_string(), after),
        None if needs_repository && Digest::parse(name).is_ok() => ("", name.to_owned(), ""),
        None => return Ok(name.to_owned()),
    };
    let Ok(endpoints) = Endpoints::from_arg_matches(matches) else { return Ok(name.to_owned()) };
    let request = ExpandDigestRequest { repository: image_name::split(before).0.to_owned(), digest };
    let found = endpoints.quiet().call(QUERY, &request, Client::expand_digest).await?;
    if before.is_empty() && needs_repository {
        return Ok(with_only_repository(&found.repositories, &found.digest)? + after);
    }
    Ok(format!("{before}{}{after}", found.digest))
}

fn with_only_repository(repositories: &[String], digest: &str) -> Result<String, Failure> {
    match repositories {
        [repository] => Ok(format!("{repository}@{digest}")),
        [] => Err(Failure::new(Exit::Failed, format!("no repository has {digest}"), "see `cluster-cli block list`")),
        _ => {
            let names = repositories.iter().map(|repository| format!("`{repository}@{digest:.19}`")).join(" or ");
            Err(Failure::usage(format!("several repositories have {digest}"), format!("name one, as in {names}")))
        }
    }
}

/// Refuses a prefix that starts with this registry's address. A setting can exist for a prefix that has no content, so
/// nothing would reveal that it misses the images that were meant.
async fn check_prefix(endpoints: &Endpoints, pasted: Pasted<'_>) -> Result<(), Failure> {
    if !is_own_address(endpoints, pasted).await? || has_content(endpoints, pasted.whole.trim_end_matches('/')).await? {
        return Ok(());
    }
    let Pasted { host, path, .. } = pasted;
    let message = format!("`{host}` is the address of this registry, and is not part of its repository names");
    Err(Failure::usage(message, format!("write `{}`", domain::text::escape(path))))
}

/// `may_create` says that the command would create a missing repository instead of failing.
async fn resolve<'a>(
    endpoints: &Endpoints,
    pasted: Pasted<'a>,
    is_query: bool,
    may_create: bool,
) -> Result<&'a str, Failure> {
    let literal = pasted.literal_name();
    let is_in_use = match &literal {
        Some(name) => has_content(endpoints, name.as_str()).await?,
        None => false,
    };
    if is_query && is_in_use && !pasted.is_address {
        return Ok(pasted.whole);
    }
    let is_own = is_own_address(endpoints, pasted).await?;
    if is_own && is_in_use && !pasted.is_address {
        let Pasted { whole, path, .. } = pasted;
        warn([&format!("`{whole}` is taken as it is, because that repository exists; otherwise write `{path}`")]);
    }
    if !is_own
        && !is_in_use
        && !pasted.is_address
        && (literal.is_none() || !has_content(endpoints, pasted.host).await?)
        && let Ok((local, _)) = image_name::parse(pasted.path)
        && has_content(endpoints, local.as_str()).await?
    {
        // Probably a load balancer's name, which the cluster cannot know.
        let unknown = format!("`{}` is not a known address of this registry", pasted.host);
        if may_create {
            return Err(Failure::usage(unknown, format!("leave it out if you mean `{local}`")));
        }
        warn([&format!("{unknown}, so it counts as part of the name; leave it out if you mean `{local}`")]);
    }
    pasted.resolve(is_own, is_in_use).map_err(|message| Failure::usage(message, HOST_HINT))
}

/// True for the address of the login and, if the caller may read them, a member's public URL or the DNS name.
async fn is_own_address(endpoints: &Endpoints, pasted: Pasted<'_>) -> Result<bool, Failure> {
    if endpoints.is_registry() && endpoints.list.iter().any(|url| pasted.is_at(url)) {
        return Ok(true);
    }
    let cluster = match endpoints.cluster().await {
        Err(failure) if endpoints.is_registry() && failure.exit != Exit::Unavailable => {
            let status = endpoints.get("/status").await.unwrap_or_default();
            let mut regions = status["regions"].as_array().into_iter().flatten();
            return Ok(regions.any(|region| region["registry_url"].as_str().is_some_and(|url| pasted.is_at(url))));
        }
        cluster => cluster?,
    };
    let joined = cluster.members().filter_map(|entry| entry.member.map(|member| member.registry_url.clone()));
    let current = cluster.members().filter_map(|entry| entry.node().map(|node| node.registry_url.clone()));
    let urls = Vec::from_iter(joined.chain(current));
    if urls.iter().any(|url| pasted.is_at(url)) {
        return Ok(true);
    }
    let zone = match endpoints.call(READ, &ShowDnsRequest::default(), Client::show_dns).await {
        Err(failure) if failure.exit == Exit::Unavailable => return Err(failure),
        dns => dns.unwrap_or_default(),
    };
    let names = Vec::from_iter(zone.name.map(|zone| zone.name).into_iter().chain(zone.former_names));
    let mut ports = urls.iter().filter_map(|url| url.rsplit_once(':')?.1.parse::<u16>().ok()).chain([443]);
    Ok(ports.any(|port| names.iter().any(|name| pasted.is_at(&format!("{name}:{port}")))))
}

async fn has_content(endpoints: &Endpoints, prefix: &str) -> Result<bool, Failure> {
    let stored = ListRepositoriesRequest { prefix: prefix.to_owned(), limit: 1, ..Default::default() };
    let deleted = ListTrashRequest { prefix: prefix.to_owned(), limit: 1, by_repository: true, ..Default::default() };
    Ok(!endpoints.call(QUERY, &stored, Client::list_repositories).await?.items.is_empty()
        || !endpoints.call(QUERY, &deleted, Client::list_trash).await?.items.is_empty())
}
