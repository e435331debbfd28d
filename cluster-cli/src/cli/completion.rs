//! Offers the registry's repositories, tags and regions to clap's completion engine.
//!
//! An argument takes part through its value name. A shell cannot show an error while it completes, so a registry that
//! is slow, unreachable or refuses the login offers nothing.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::time::Duration;

use clap::{Arg, Command};
use clap_complete::{ArgValueCompleter, CompletionCandidate};
use itertools::Itertools as _;
use proto::admin::{ListRepositoriesRequest, ListTagsRequest};

use super::references::value_name;
use crate::client::connect::accept_insecure;
use crate::client::{DEFAULT_ENDPOINTS, registry};
use crate::{Client, Endpoints, Failure, READ};

/// How long a key press may block the shell.
const DEADLINE: Duration = Duration::from_secs(3);
/// The largest page of a listing.
const NAMES_MAX: u32 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Region,
    Repository,
    /// A repository, or its first components.
    Prefix,
    /// `REPOSITORY:TAG`.
    Image,
    /// A repository, with a tag once the user has typed the colon.
    RepositoryOrImage,
    /// A further tag for `tags delete`.
    Tag,
    /// `KIND=IMAGE`.
    Condition,
}

impl Kind {
    fn of(command: &str, arg: &Arg) -> Option<Kind> {
        Some(match value_name(arg) {
            "REGION" | "REGION,…" => Kind::Region,
            "SOURCE" if command == "merge-region" => Kind::Region,
            "REPOSITORY" | "REPOSITORY@DIGEST" => Kind::Repository,
            "PREFIX" | "PREFIX[@DIGEST]" | "NAMESPACE" => Kind::Prefix,
            "IMAGE" | "IMAGE|DIGEST" | "REPOSITORY:TAG" => Kind::Image,
            "REPOSITORY[:TAG]" | "TARGET" => Kind::RepositoryOrImage,
            "[REPOSITORY:]TAG" => Kind::Tag,
            "CONDITION" => Kind::Condition,
            _ => return None,
        })
    }
}

/// The command line that is being typed. clap cannot parse it, because it is incomplete.
#[derive(Clone)]
pub(super) struct Line {
    words: Vec<String>,
    endpoints: Endpoints,
}

impl Line {
    /// `saved` are the endpoints of the last login.
    pub(super) fn current(saved: Vec<String>) -> Line {
        let words = Vec::from_iter(std::env::args_os().map(|word| word.to_string_lossy().into_owned()));
        let is_insecure = matches!(std::env::var("LONGSHORE_INSECURE").as_deref(), Ok("1" | "true" | "yes" | "on"));
        accept_insecure(is_insecure || words.iter().any(|word| word == "--insecure"));
        let list = typed_endpoints(&words)
            .or_else(|| std::env::var("LONGSHORE_ENDPOINTS").ok())
            .unwrap_or_else(|| if saved.is_empty() { DEFAULT_ENDPOINTS.to_owned() } else { saved.join(",") });
        let list = list.split(',').filter_map(|text| registry::endpoint(text).ok()).collect();
        Line { words, endpoints: Endpoints::new(list).quiet() }
    }

    fn complete(&self, kind: Kind, typed: &OsStr) -> Vec<CompletionCandidate> {
        let Some(typed) = typed.to_str().filter(|typed| !typed.starts_with('-')) else { return Vec::new() };
        let Ok(runtime) = tokio::runtime::Runtime::new() else { return Vec::new() };
        let names = runtime.block_on(async { tokio::time::timeout(DEADLINE, self.names(kind, typed)).await });
        runtime.shutdown_background();
        let names = names.ok().and_then(Result::ok).unwrap_or_default();
        names
            .into_iter()
            .filter(|name| name.starts_with(typed) && is_inert(name))
            .map(CompletionCandidate::new)
            .collect()
    }

    async fn names(&self, kind: Kind, typed: &str) -> Result<Vec<String>, Failure> {
        match kind {
            Kind::Region => self.regions().await,
            Kind::Prefix => Ok(with_prefixes(&self.repositories(typed).await?)),
            Kind::Image => self.images(typed).await,
            Kind::RepositoryOrImage | Kind::Tag if typed.contains(':') => self.images(typed).await,
            Kind::Repository | Kind::RepositoryOrImage => self.repositories(typed).await,
            Kind::Tag => {
                let first = self.words.iter().skip_while(|word| *word != "delete").nth(1);
                self.tags(first.and_then(|word| word.split(':').next()).unwrap_or_default(), typed).await
            }
            Kind::Condition => {
                let Some((condition, image)) = typed.split_once('=') else { return Ok(Vec::new()) };
                Ok(self.images(image).await?.iter().map(|image| format!("{condition}={image}")).collect())
            }
        }
    }

    async fn regions(&self) -> Result<Vec<String>, Failure> {
        if !self.endpoints.is_registry() {
            return Ok(self.endpoints.cluster().await?.regions.into_iter().map(|region| region.name).collect());
        }
        let status = self.endpoints.get("/status").await?;
        let regions = status["regions"].as_array().into_iter().flatten();
        Ok(regions.filter_map(|region| region["name"].as_str()).map(str::to_owned).collect())
    }

    async fn repositories(&self, typed: &str) -> Result<Vec<String>, Failure> {
        let prefix = typed.rsplit_once('/').map_or("", |(parent, _)| parent).to_owned();
        let request = ListRepositoriesRequest { prefix, q: typed.to_owned(), limit: NAMES_MAX, ..Default::default() };
        let page = self.endpoints.call(READ, &request, Client::list_repositories).await?;
        Ok(matching(page.items.into_iter().map(|item| item.name).collect(), typed, page.next.is_some()))
    }

    async fn tags(&self, repository: &str, typed: &str) -> Result<Vec<String>, Failure> {
        let request = ListTagsRequest {
            repository: repository.to_owned(),
            q: typed.to_owned(),
            limit: NAMES_MAX,
            fold_attachments: !typed.starts_with("sha256-"),
            ..Default::default()
        };
        let page = self.endpoints.call(READ, &request, Client::list_tags).await?;
        Ok(matching(page.items.into_iter().map(|item| item.name).collect(), typed, page.next.is_some()))
    }

    /// Offers repositories until only one matches, and then its tags.
    async fn images(&self, typed: &str) -> Result<Vec<String>, Failure> {
        let (repository, tag) = match typed.split_once(':') {
            Some((repository, tag)) => (repository.to_owned(), tag),
            None => match self.repositories(typed).await?.as_slice() {
                [only] => (only.clone(), ""),
                several => return Ok(several.iter().map(|name| format!("{name}:")).collect()),
            },
        };
        Ok(self.tags(&repository, tag).await?.iter().map(|tag| format!("{repository}:{tag}")).collect())
    }
}

/// The same command line, with candidates for the arguments that name something in the registry.
pub(super) fn with_candidates(command: Command, line: &Line) -> Command {
    let name = command.get_name().to_owned();
    let add = |arg: Arg| {
        let Some(kind) = Kind::of(&name, &arg) else { return arg };
        let line = line.clone();
        arg.add(ArgValueCompleter::new(move |typed: &OsStr| line.complete(kind, typed)))
    };
    command.mut_args(add).mut_subcommands(|subcommand| with_candidates(subcommand, line))
}

/// The values of all `--endpoint` options, separated by commas.
fn typed_endpoints(words: &[String]) -> Option<String> {
    let values = words.iter().tuple_windows().filter_map(|(before, word)| {
        if before == "--endpoint" { Some(word.as_str()) } else { word.strip_prefix("--endpoint=") }
    });
    Some(Vec::from_iter(values).join(",")).filter(|list| !list.is_empty())
}

/// A shell extends the word to what all candidates have in common. If some are missing, `typed` itself prevents that.
fn matching(mut names: Vec<String>, typed: &str, is_truncated: bool) -> Vec<String> {
    names.retain(|name| name.starts_with(typed));
    names.extend((is_truncated && !names.is_empty()).then(|| typed.to_owned()));
    names
}

fn with_prefixes(repositories: &[String]) -> Vec<String> {
    let all = BTreeSet::from_iter(repositories.iter().flat_map(|name| policy::ancestors(name)));
    all.into_iter().filter(|prefix| !prefix.is_empty()).map(str::to_owned).collect()
}

/// The shell inserts a candidate without quotes, and the names come from a server.
fn is_inert(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/:=".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn endpoints_on_the_line_are_found_in_both_spellings() {
        let line = words("cluster-cli --endpoint a:1 tags list --endpoint=b:2 te");
        assert_eq!(typed_endpoints(&line).as_deref(), Some("a:1,b:2"));
        assert_eq!(typed_endpoints(&words("cluster-cli tags list te")), None);
    }

    #[test]
    fn truncated_list_does_not_extend_the_word() {
        assert_eq!(matching(words("team/api steam"), "te", false), ["team/api"]);
        assert_eq!(matching(words("team/api steam"), "te", true), ["team/api", "te"]);
    }

    #[test]
    fn prefixes_include_the_parents_of_repositories() {
        assert_eq!(with_prefixes(&words("team/api team/web")), ["team", "team/api", "team/web"]);
    }

    #[test]
    fn names_that_a_shell_would_interpret_are_not_offered() {
        assert!(is_inert("complete=team/my_api:v1.2-rc"));
        assert!(!["$(id)", "a b", "a;b", "*", "a\nb", "\u{1b}[2J"].into_iter().any(is_inert));
    }
}
