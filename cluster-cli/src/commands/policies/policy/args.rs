//! Arguments of `policy`.

use clap::{Args, Subcommand, ValueEnum};
use domain::{Durability, RepositoryName};
use policy::{QuotaLimits, RetentionRules, Setting, parse_trash};

use crate::CommonArgs;
use crate::commands::listing;
use crate::commands::policies::preview::Review;
use crate::value_parsers::{durability, duration_ms, repository};

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Set the policy of a repository prefix
    Set(Box<PolicySet>),
    /// Remove the policy of a prefix, so that it inherits from its parent prefix
    Remove(PolicyRemove),
    /// Show all policies, or the effective policy of a repository
    Show {
        /// Show the effective policy of this repository. Default: all policies
        #[arg(value_name = "REPOSITORY", value_parser = repository)]
        repository: Option<RepositoryName>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Show a repository's placement, how much each region stores, and which images are under-replicated
    #[command(after_help = "\
Example:
  cluster-cli policy explain team/api")]
    Explain {
        /// Repository name
        #[arg(value_name = "REPOSITORY", value_parser = repository)]
        repository: RepositoryName,
        #[command(flatten)]
        common: CommonArgs,
    },
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli policy set team/api --durability all
  cluster-cli policy set / --durability majority                  set the registry-wide default
  cluster-cli policy set team --immutable-tags 'v*' --immutable-tags '?.?.?'
  cluster-cli policy set vendor --sparse accept
  cluster-cli policy set eu --placement paris,oslo --dry-run      preview replicas to add and delete
  cluster-cli policy set eu --placement paris,oslo --residency strict
  cluster-cli policy set team/api --inherit durability,immutable-tags
  cluster-cli policy set / --gc-grace 24h
  cluster-cli policy set team --trash 30d
  cluster-cli policy set team --scan on
  cluster-cli policy set team --quota 100GB,tags=10000
  cluster-cli policy set team --expire 'pr-*=7d' --expire 'main-*=90d'
  cluster-cli policy set ci --retention last=20,pushed=30d,matching='v*',untagged=7d --dry-run      preview deletions

Settings that you omit are unchanged. A new policy follows its parent for every setting that it does not name.
A longer prefix keeps the values that it sets itself, unless you pass --recursive.")]
#[command(group = clap::ArgGroup::new("settings").required(true).multiple(true))]
pub(crate) struct PolicySet {
    /// Repository prefix (complete path components), or / for all repositories
    #[arg(value_name = "PREFIX", value_parser = listing::prefix)]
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
    /// setting is registry-wide and requires the prefix /
    #[arg(long, group = "settings", value_name = "DURATION", value_parser = duration_ms)]
    pub(crate) gc_grace: Option<u64>,
    /// Regions that store the blobs, or `everywhere`. Other regions fetch them on demand
    #[arg(long, group = "settings", value_name = "REGION,…", value_delimiter = ',')]
    pub(crate) placement: Option<Vec<String>>,
    /// With `strict`, no layer is stored in or passes through a region outside the placement, which must list regions.
    /// Names and manifests are always in every region
    #[arg(long, group = "settings", value_name = "MODE", value_parser = ["strict", "off"], ignore_case = true)]
    pub(crate) residency: Option<String>,
    /// Combined limits for all repositories under the prefix: a size such as 100GB, manifests=N, tags=N,
    /// repositories=N. `none` removes the quota. Each blob and manifest counts once per repository. Quotas of parent
    /// prefixes also apply
    #[arg(long, group = "settings", value_name = "SIZE,…", value_parser = QuotaLimits::parse)]
    pub(crate) quota: Option<QuotaLimits>,
    /// Keep tags that match any rule and delete the rest: last=N (most recent), pushed=30d or pulled=90d (within that
    /// period), matching=GLOB. untagged=7d deletes unreferenced manifests after that period. size=100GB
    /// deletes the least recently pulled images above that size. `none` keeps everything
    #[arg(long, group = "settings", value_name = "RULE,…", value_parser = RetentionRules::parse)]
    pub(crate) retention: Option<RetentionRules>,
    /// Delete matching tags, and their images, once they were neither pushed nor used for this long, as in 'pr-*=7d'
    /// (repeatable). The longest matching age counts. Replaces the current list; `none` clears it
    #[arg(long, group = "settings", value_name = "PATTERN=AGE")]
    pub(crate) expire: Option<Vec<String>>,
    /// Keep deleted images, tags and repositories restorable for this long (1s to 365d), or `off`. Applies to later
    /// deletions. Default: 7d
    #[arg(long, group = "settings", value_name = "DURATION", value_parser = parse_trash)]
    pub(crate) trash: Option<u64>,
    /// Whether workers scan the images for vulnerabilities, including those that were pushed earlier
    #[arg(long, group = "settings", value_name = "MODE", value_parser = ["on", "off"], ignore_case = true)]
    pub(crate) scan: Option<String>,
    /// Take these settings from the parent prefix again
    #[arg(long, group = "settings", value_name = "SETTING,…", value_delimiter = ',')]
    #[arg(value_parser = Vec::from_iter(Setting::inheritable().map(Setting::name)))]
    pub(crate) inherit: Vec<String>,
    /// Also update longer prefixes that have their own policy
    #[arg(long)]
    pub(crate) recursive: bool,
    /// Change the team's policy instead of the operators'. Implied for a namespace's admin
    #[arg(long, conflicts_with = "recursive")]
    pub(crate) team: bool,

    #[command(flatten)]
    pub(crate) review: Review,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli policy remove team/app --dry-run
  cluster-cli policy remove team/app

This also removes the prefix's quota, retention and expiry rules, trash period and placement. The parent prefix's
settings then apply, including its retention and expiry rules.")]
pub(crate) struct PolicyRemove {
    /// Repository prefix, as shown by `policy show`
    #[arg(value_name = "PREFIX", value_parser = listing::prefix)]
    pub(crate) prefix: String,
    /// Remove the team's policy instead of the operators'. Implied for a namespace's admin
    #[arg(long)]
    pub(crate) team: bool,

    #[command(flatten)]
    pub(crate) review: Review,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// How to handle a kind of manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Admission {
    /// Store such manifests
    Accept,
    /// Reject such manifests
    Refuse,
}
