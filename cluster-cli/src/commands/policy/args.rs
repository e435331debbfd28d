//! Arguments of `policy`.

use clap::{Args, Subcommand, ValueEnum};
use domain::{Durability, RepositoryName};
use serde::Serialize;

use crate::client::Endpoints;
use crate::commands::gc::retention::{Retention, retention};
use crate::options::Output;
use crate::value_parsers::{bytes, durability, duration_ms, repository};

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Example:
  cluster-cli policy explain team/api")]
pub(crate) struct PolicyExplain {
    /// Repository name
    #[arg(value_name = "REPOSITORY", value_parser = repository)]
    pub(crate) repository: RepositoryName,
    #[command(flatten)]
    pub(crate) endpoints: Endpoints,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// Combined limits for all repositories under a prefix. `None` means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Quota {
    /// Total size of blobs and manifests. Each counts once per repository that contains it.
    pub(crate) bytes: Option<u64>,
    pub(crate) manifests: Option<u64>,
    pub(crate) tags: Option<u64>,
    pub(crate) repositories: Option<u64>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Set the policy of a repository prefix
    Set(Box<PolicySet>),
    /// Remove the policy of a prefix, so that it inherits from its parent prefix
    Remove(PolicyRemove),
    /// Show all policies, or the effective policy of a repository
    Show(PolicyShow),
    /// Show a repository's placement, how much each region stores, and which images are under-replicated
    Explain(PolicyExplain),
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli policy set team/api --durability all
  cluster-cli policy set \"\" --durability majority                 set the registry-wide default
  cluster-cli policy set team --immutable-tags 'v*' --immutable-tags '?.?.?'
  cluster-cli policy set mirror --sparse accept
  cluster-cli policy set eu --placement paris,oslo --dry-run      preview replicas to add and delete
  cluster-cli policy set eu --placement everywhere
  cluster-cli policy set \"\" --gc-grace 24h
  cluster-cli policy set team --trash 7d
  cluster-cli policy set team --quota 100GB,tags=10000
  cluster-cli policy set ci --retention last=20,pushed=30d,matching='v*',untagged=7d --dry-run      preview deletions

Settings that you omit are unchanged. A new policy starts with the settings that the prefix inherited until now.
A longer prefix with its own policy keeps its settings, unless you pass --recursive.")]
#[command(group = clap::ArgGroup::new("settings").required(true).multiple(true))]
pub(crate) struct PolicySet {
    /// Repository prefix (complete path components), or "" for all repositories
    #[arg(value_name = "PREFIX")]
    pub(crate) prefix: String,
    /// Regions that must store a push before it is acknowledged: local, majority, all or a number
    #[arg(long, group = "settings", value_name = "LEVEL", value_parser = durability)]
    pub(crate) durability: Option<Durability>,
    /// Whether to accept sparse manifests, which reference blobs or manifests that are not in the repository
    #[arg(long, group = "settings", value_enum, ignore_case = true)]
    pub(crate) sparse: Option<Admission>,
    /// Whether to accept Docker schema 1 manifests, so that old images keep their digests
    #[arg(long, group = "settings", value_enum, ignore_case = true)]
    pub(crate) schema1: Option<Admission>,
    /// Prevent matching tags from being overwritten or deleted (repeatable). Replaces the current list; "" clears it.
    /// In a glob, * matches any characters and ? matches one. A leading ! excludes tags, as in '*' with '!latest'
    #[arg(long, group = "settings", value_name = "GLOB")]
    pub(crate) immutable_tags: Option<Vec<String>>,
    /// How long garbage collection keeps unreferenced blobs and the history of deleted tags, such as 24h or 7d. This
    /// setting is registry-wide and requires the prefix ""
    #[arg(long, group = "settings", value_name = "DURATION", value_parser = duration_ms)]
    pub(crate) gc_grace: Option<u64>,
    /// Regions that store the blobs, or `everywhere`. Other regions fetch them on demand
    #[arg(long, group = "settings", value_name = "REGION,…", value_delimiter = ',')]
    pub(crate) placement: Option<Vec<String>>,
    /// Combined limits for all repositories under the prefix: a size such as 100GB, manifests=N, tags=N,
    /// repositories=N. `none` removes the quota. Each blob and manifest counts once per repository. Quotas of parent
    /// prefixes also apply
    #[arg(long, group = "settings", value_name = "SIZE,…", value_parser = quota)]
    pub(crate) quota: Option<Quota>,
    /// Keep tags that match any rule and delete the rest: last=N (most recent), pushed=30d or pulled=90d (within that
    /// period), matching=GLOB. untagged=7d deletes unreferenced manifests after that period. size=100GB permanently
    /// deletes the least recently pulled images above that size. `none` keeps everything
    #[arg(long, group = "settings", value_name = "RULE,…", value_parser = retention)]
    pub(crate) retention: Option<Retention>,
    /// Keep deleted images, tags and repositories restorable for this long (1s to 365d), or `off`. Applies to later
    /// deletions
    #[arg(long, group = "settings", value_name = "DURATION", value_parser = trash_period)]
    pub(crate) trash: Option<u64>,
    /// Take these settings from the parent prefix again
    #[arg(long, group = "settings", value_name = "SETTING,…", value_delimiter = ',')]
    #[arg(value_parser = ["placement", "retention", "trash", "schema1"])]
    pub(crate) inherit: Vec<String>,
    /// Also update longer prefixes that have their own policy
    #[arg(long)]
    pub(crate) recursive: bool,
    /// Show what would happen without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) endpoints: Endpoints,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli policy remove team/app

This also removes the prefix's quota, retention rules, trash period and placement. The parent prefix's settings then
apply, including its retention rules.")]
pub(crate) struct PolicyRemove {
    /// Repository prefix, as shown by `policy show`
    #[arg(value_name = "PREFIX")]
    pub(crate) prefix: String,
    #[command(flatten)]
    pub(crate) endpoints: Endpoints,
}

/// How to handle a kind of manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Admission {
    /// Store such manifests
    Accept,
    /// Reject such manifests
    Refuse,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct PolicyShow {
    /// Show the effective policy of this repository. Default: all policies
    #[arg(value_name = "REPOSITORY", value_parser = repository)]
    pub(crate) repository: Option<RepositoryName>,
    #[command(flatten)]
    pub(crate) endpoints: Endpoints,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// Parses a duration, or `off` as 0.
fn trash_period(text: &str) -> Result<u64, String> {
    if ["off", "none", "0"].iter().any(|word| word.eq_ignore_ascii_case(text)) {
        return Ok(0);
    }
    let period_ms = Some(duration_ms(text)?).filter(|period_ms| (1_000..=365 * 86_400_000).contains(period_ms));
    period_ms.ok_or_else(|| "expected a duration between 1s and 365d, or off".to_owned())
}

/// Parses `100GB,manifests=1000,tags=5000` or `none`.
pub(crate) fn quota(text: &str) -> Result<Quota, String> {
    let mut quota = Quota::default();
    if text.eq_ignore_ascii_case("none") {
        return Ok(quota);
    }
    for part in text.split(',').map(str::trim) {
        let count =
            |value: &str| value.parse().map(Some).map_err(|_| format!("`{value}` is not a non-negative integer"));
        match part.split_once('=') {
            None => quota.bytes = Some(bytes(part)?),
            Some(("bytes" | "size", value)) => quota.bytes = Some(bytes(value)?),
            Some(("manifests", value)) => quota.manifests = count(value)?,
            Some(("tags", value)) => quota.tags = count(value)?,
            Some(("repositories", value)) => quota.repositories = count(value)?,
            Some(_) => {
                return Err(
                    "expected a size, manifests=N, tags=N, repositories=N or none, such as 100GB,tags=5000".to_owned()
                );
            }
        }
    }
    Ok(quota)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn quota_parses_limits_and_rejects_invalid_input() {
        let expected =
            Quota { bytes: Some(1_500_000_000_000), manifests: Some(10), tags: Some(5), repositories: Some(2) };
        assert_eq!(quota("1.5TB, manifests=10,tags=5,repositories=2"), Ok(expected));
        assert_eq!(quota("512MiB"), Ok(Quota { bytes: Some(512 << 20), ..Quota::default() }));
        assert_eq!(quota("none"), Ok(Quota::default()));
        for invalid in ["", "100", "10XB", "tags=x", "-1GB", "1.2.3GB", "layers=3"] {
            assert!(quota(invalid).is_err(), "{invalid}");
        }
    }
}
