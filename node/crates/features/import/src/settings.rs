//! What the operator has asked of a job, validated and stored as JSON in the job's row.

use std::cmp::Reverse;
use std::collections::HashSet;

use domain::bandwidth::{BandwidthSchedule, TimeWindow};
use domain::site::parse_site_name;
use domain::{RepositoryName, Tag};
use proto::admin::ImportSettings;
use remotes::OperationError;
use serde::{Deserialize, Serialize};
use state::access::covers;
use state::rows::{ImportJob, NameMap};

use crate::source::{Source, SourceKind};

const CONCURRENCY_DEFAULT: u32 = 32;
const CONCURRENCY_MAX: u32 = 128;
const PRUNE_PERCENT_DEFAULT: u32 = 25;
const EVERY_MS: std::ops::RangeInclusive<u64> = 1000..=365 * 86_400_000;
const FILTERS_MAX: usize = 32;
const BASES_MAX: usize = 64;
const REPLAYS_MAX: usize = 8;
const SCHEDULE_BYTES_MAX: usize = 8 * 1024;
const NAME_LIST_BYTES_MAX: usize = 200 * 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    /// The fallback in crate `cache` reads `via` and `repositories` from the stored JSON.
    #[serde(flatten)]
    pub(crate) options: Options,
    pub(crate) kind: SourceKind,
    pub(crate) export: Option<ExportId>,
    /// That export lists every image under this prefix. Unknown in the jobs of earlier releases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) export_prefix: Option<String>,
    /// The exports with which restores of this name have decided tags, newest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) replays: Vec<Replay>,
    /// The node that opened a directory or bucket when the job was started.
    pub(crate) home_node: Option<u64>,
    /// The site name without `--site`. It is chosen once, so that it is the same on every node.
    pub(crate) default_site: String,
    /// Counts the changes that need a new pass.
    pub(crate) generation: u64,
    /// The generation in which `import resume` last accepted the state of the source.
    pub(crate) confirmed_generation: u64,
    /// Counts the requests for `verify` and `finish`.
    pub(crate) checks: u64,
    /// The latest of them.
    pub(crate) check: Check,
    /// The items that do not prevent the latest `finish`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) waivers: Vec<String>,
}

impl Settings {
    /// The name under which a following job reports to its source.
    pub(crate) fn site(&self) -> &str {
        if self.options.site.is_empty() { &self.default_site } else { &self.options.site }
    }

    /// False if the job was started with an export, and `found` is neither that one nor a later one of its cluster.
    pub(crate) fn accepts_export(&self, found: Option<&ExportId>) -> bool {
        let Some(started) = &self.export else { return true };
        found.is_some_and(|found| found.cluster == started.cluster && found.position >= started.position)
    }

    /// Keeps the newest export for each selection of repositories.
    pub(crate) fn record_replay(&mut self, replay: Replay) {
        self.replays.push(replay);
        self.replays.sort_by_key(|replay| Reverse(replay.position));
        let mut seen = HashSet::new();
        self.replays.retain(|replay| seen.insert(Replay { position: (0, 0), ..replay.clone() }));
        self.replays.truncate(REPLAYS_MAX);
    }
}

/// An export that is newer than the backup, and the repositories that a restore takes from it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Replay {
    /// The incarnation and the revision.
    pub(crate) position: (u32, u64),
    pub(crate) prefix: String,
    pub(crate) include: Vec<String>,
    pub(crate) exclude: Vec<String>,
}

impl Replay {
    pub(crate) fn covers(&self, repository: &RepositoryName) -> bool {
        let names = NameMap { include: self.include.clone(), exclude: self.exclude.clone(), ..NameMap::default() };
        covers(&self.prefix, repository.as_str()) && names.selects(repository.as_str())
    }

    /// True if this one certainly covers every repository of `other`.
    pub(crate) fn contains(&self, other: &Replay) -> bool {
        covers(&self.prefix, &other.prefix)
            && (self.include.is_empty() || self.include == other.include)
            && (self.exclude.is_empty() || self.exclude == other.exclude)
    }
}

/// Places a job's source among the exports of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExportId {
    pub(crate) cluster: String,
    /// The incarnation and the revision.
    pub(crate) position: (u32, u64),
}

impl ExportId {
    pub(crate) fn is_newer_than(&self, other: &ExportId) -> bool {
        self.cluster == other.cluster && self.position > other.position
    }

    pub(crate) fn of(source: &dyn Source) -> Option<ExportId> {
        let export = source.provenance()?;
        Some(ExportId { cluster: export.cluster.clone()?, position: (export.incarnation?, export.revision) })
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Check {
    #[default]
    Verify,
    Finish,
    ForceFinish,
}

/// The fields of [`ImportSettings`] that the state machine does not read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Options {
    pub(crate) tags: Vec<String>,
    pub(crate) no_tags: bool,
    /// Sorted.
    pub(crate) repositories: Vec<String>,
    pub(crate) gitlab_api: String,
    pub(crate) gitlab_path: String,
    pub(crate) every_ms: u64,
    pub(crate) prune: bool,
    pub(crate) prune_max_percent: u32,
    pub(crate) via: String,
    pub(crate) concurrency: u32,
    pub(crate) link_existing: bool,
    pub(crate) restore: bool,
    pub(crate) bases: Vec<String>,
    pub(crate) follow: bool,
    pub(crate) site: String,
    pub(crate) bandwidth: String,
    pub(crate) bandwidth_hours: String,
}

impl Options {
    pub(crate) fn parse(given: &ImportSettings) -> Result<Options, OperationError> {
        let mut repositories = given.repositories.clone();
        repositories.sort();
        repositories.dedup();
        let options = Options {
            tags: given.tags.clone(),
            no_tags: given.no_tags,
            repositories,
            gitlab_api: given.gitlab_api.clone(),
            gitlab_path: given.gitlab_path.clone(),
            every_ms: given.every_ms,
            prune: given.prune,
            prune_max_percent: given.prune_max_percent.unwrap_or(PRUNE_PERCENT_DEFAULT),
            via: given.via.clone(),
            concurrency: if given.concurrency == 0 { CONCURRENCY_DEFAULT } else { given.concurrency },
            link_existing: given.link_existing,
            restore: given.restore,
            bases: given.bases.clone(),
            follow: given.follow,
            site: given.site.clone(),
            bandwidth: given.bandwidth.clone(),
            bandwidth_hours: given.bandwidth_hours.clone(),
        };
        options.validate()?;
        options.validate_site()?;
        options.parse_schedule()?;
        let changes_names = !given.prefix.is_empty() || !given.map.is_empty();
        let selects_less = !given.tags.is_empty() || !given.repositories.is_empty();
        if given.restore && (changes_names || selects_less || given.every_ms > 0 || given.overwrite) {
            let message = "--restore excludes --prefix, --map, --tags, --repository, --every and --overwrite";
            return Err(OperationError::invalid(
                message,
                "omit or clear them; --include and --exclude select repositories",
            ));
        }
        Ok(options)
    }

    fn validate(&self) -> Result<(), OperationError> {
        let require = |holds: bool, message: &str, hint: &str| {
            if holds { Ok(()) } else { Err(OperationError::invalid(message, hint)) }
        };
        let is_glob = |glob: &String| Tag::parse(&glob.replace(['*', '?'], "x")).is_ok();
        let list_bytes: usize = self.repositories.iter().map(|name| name.len() + 3).sum();
        require(self.concurrency <= CONCURRENCY_MAX, "--concurrency is too high", "use 1 to 128")?;
        require((1..=100).contains(&self.prune_max_percent), "--prune-max is out of range", "use 1 to 100")?;
        require(self.every_ms == 0 || EVERY_MS.contains(&self.every_ms), "--every is out of range", "use 1s to 365d")?;
        require(self.bases.len() <= BASES_MAX, "there are too many --base exports", "use at most 64")?;
        require(self.tags.len() <= FILTERS_MAX, "there are too many --tags filters", "use at most 32")?;
        require(
            self.tags.iter().all(is_glob),
            "a --tags filter is invalid",
            "use a tag with `*` and `?`, as in `v1.*`",
        )?;
        require(
            !self.no_tags || (self.tags.is_empty() && !self.prune && !self.restore),
            "--no-tags excludes --tags, --prune and --restore",
            "omit or clear either those or --no-tags",
        )?;
        require(list_bytes <= NAME_LIST_BYTES_MAX, "the repository list exceeds 200 KiB", "use several imports")?;
        require(
            self.gitlab_api.is_empty() || upstream::parse::registry_url(&self.gitlab_api).is_ok(),
            "--gitlab-api is invalid",
            "use a URL without credentials, such as https://gitlab.example.com",
        )?;
        require(
            self.repositories.is_empty() || !self.uses_gitlab(),
            "both a repository list and the GitLab API were given",
            "use one of them, or select repositories with --include",
        )?;
        self.repositories.iter().try_for_each(|name| check_name("--repository", name))
    }

    fn validate_site(&self) -> Result<(), OperationError> {
        if self.site.is_empty() {
            Ok(())
        } else if self.follow {
            parse_site_name(&self.site)
                .map(drop)
                .map_err(|error| OperationError::invalid(format!("--site: {error}"), ""))
        } else {
            Err(OperationError::invalid("--site needs --follow", "add --follow, or omit --site"))
        }
    }

    fn parse_schedule(&self) -> Result<BandwidthSchedule, OperationError> {
        if self.bandwidth.len() + self.bandwidth_hours.len() > SCHEDULE_BYTES_MAX {
            return Err(OperationError::invalid("--bandwidth-hours exceeds 8 KiB", "use fewer windows"));
        }
        let mut windows = Vec::new();
        for (number, text) in (1..).zip(self.bandwidth_hours.split(',').filter(|text| !text.trim().is_empty())) {
            let message = format!("window {number} of --bandwidth-hours is invalid");
            let hint =
                "write days, UTC hours and a rate, as in `mon-fri 08:00-18:00 2MB/s`; split a window at midnight";
            windows.push(TimeWindow::parse(text).ok_or_else(|| OperationError::invalid(message, hint))?);
        }
        if !self.bandwidth.is_empty() {
            let hint = "use bytes per second such as 2MB/s, 0 or none";
            let invalid = || OperationError::invalid("--bandwidth is invalid", hint);
            windows.push(TimeWindow::always(&self.bandwidth).ok_or_else(invalid)?);
        }
        Ok(BandwidthSchedule(windows))
    }

    /// `--bandwidth-hours`, followed by `--bandwidth`.
    pub(crate) fn schedule(&self) -> BandwidthSchedule {
        self.parse_schedule().unwrap_or_default()
    }

    /// True if the job keeps running, as opposed to a one-time copy.
    pub(crate) fn is_mirror(&self) -> bool {
        self.follow || self.every_ms > 0
    }

    /// True if an outdated source could make the job delete images, or move tags back while no operator watches.
    pub(crate) fn needs_current_source(&self) -> bool {
        self.is_mirror() || self.prune
    }

    pub(crate) fn uses_gitlab(&self) -> bool {
        !self.gitlab_api.is_empty() || !self.gitlab_path.is_empty()
    }

    pub(crate) fn selects_tag(&self, tag: &str) -> bool {
        !self.no_tags && (self.tags.is_empty() || state::glob::selects(&self.tags, tag))
    }

    pub(crate) fn concurrency(&self) -> usize {
        self.concurrency.max(1) as usize
    }

    pub(crate) fn to_message(&self, row: &ImportJob) -> ImportSettings {
        let (options, names) = (self.clone(), row.names.clone());
        ImportSettings {
            prefix: names.prefix,
            map: names.renames.iter().map(|(from, to)| format!("{from}={to}")).collect(),
            include: names.include,
            exclude: names.exclude,
            overwrite: row.overwrites,
            tags: options.tags,
            no_tags: options.no_tags,
            repositories: options.repositories,
            gitlab_api: options.gitlab_api,
            gitlab_path: options.gitlab_path,
            every_ms: options.every_ms,
            prune: options.prune,
            prune_max_percent: Some(options.prune_max_percent),
            via: options.via,
            concurrency: options.concurrency,
            link_existing: options.link_existing,
            restore: options.restore,
            bases: options.bases,
            follow: options.follow,
            site: options.site,
            bandwidth: options.bandwidth,
            bandwidth_hours: options.bandwidth_hours,
        }
    }
}

/// The state machine validates the filters and their number.
pub(crate) fn parse_names(given: &ImportSettings) -> Result<NameMap, OperationError> {
    let mut renames = std::collections::BTreeMap::new();
    for rename in &given.map {
        let invalid = || OperationError::invalid("--map has no `=`", "use SOURCE=LOCAL, such as library=base");
        let (from, to) = rename.split_once('=').ok_or_else(invalid)?;
        if renames.insert(parse_prefix("--map", from)?, parse_prefix("--map", to)?).is_some() {
            return Err(OperationError::invalid(format!("--map renames `{from}` twice"), "remove one of the two"));
        }
    }
    Ok(NameMap {
        prefix: parse_prefix("--prefix", &given.prefix)?,
        renames: renames.into_iter().collect(),
        include: given.include.clone(),
        exclude: given.exclude.clone(),
    })
}

fn parse_prefix(flag: &str, text: &str) -> Result<String, OperationError> {
    let prefix = text.strip_suffix('/').unwrap_or(text);
    if !prefix.is_empty() {
        check_name(flag, prefix)?;
    }
    Ok(prefix.to_owned())
}

fn check_name(flag: &str, name: &str) -> Result<(), OperationError> {
    let hint = "use a lower-case path without a host or a tag, such as team/app";
    RepositoryName::parse(name).map(drop).map_err(|error| OperationError::invalid(format!("{flag}: {error}"), hint))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn invalid_option_is_named() {
        let base = ImportSettings::default;
        for (flag, given) in [
            ("--concurrency", ImportSettings { concurrency: 129, ..base() }),
            ("--restore", ImportSettings { restore: true, prefix: "copy".into(), ..base() }),
            ("--every", ImportSettings { every_ms: 999, ..base() }),
            ("--prune-max", ImportSettings { prune_max_percent: Some(101), ..base() }),
            ("--tags", ImportSettings { tags: vec!["a/b".into()], ..base() }),
            ("--no-tags", ImportSettings { no_tags: true, prune: true, ..base() }),
            ("--site", ImportSettings { site: "ship".into(), ..base() }),
            ("--site", ImportSettings { site: "Ship 7".into(), follow: true, ..base() }),
            ("--bandwidth", ImportSettings { bandwidth: "10Mb/s".into(), ..base() }),
            ("window 2", ImportSettings { bandwidth_hours: "sat 0, 22:00-06:00 none".into(), ..base() }),
            ("--repository", ImportSettings { repositories: vec!["app:v1".into()], ..base() }),
            ("--gitlab-api", ImportSettings { gitlab_api: "https://ci:secret@example.com".into(), ..base() }),
        ] {
            assert!(Options::parse(&given).unwrap_err().to_string().contains(flag), "{flag}");
        }
    }

    #[test]
    fn bandwidth_applies_outside_the_windows() {
        let bandwidth_hours = "thu 08:00-18:00 0, thu 00:00-20:00 none".to_owned();
        let given = ImportSettings { bandwidth: "2kB/s".into(), bandwidth_hours, ..ImportSettings::default() };
        let schedule = Options::parse(&given).unwrap().schedule();
        // The Unix epoch began on a Thursday.
        assert_eq!([9, 19, 21].map(|hour| schedule.rate_at(Some(1), hour * 3_600_000)), [Some(0), None, Some(2000)]);
    }

    #[test]
    fn older_or_foreign_export_does_not_stand_in() {
        let export = |cluster: &str, revision| ExportId { cluster: cluster.to_owned(), position: (1, revision) };
        let settings = Settings { export: Some(export("a", 50)), ..Settings::default() };
        let found = [Some(export("a", 50)), Some(export("a", 51)), Some(export("a", 49)), Some(export("b", 50)), None];
        assert_eq!(found.map(|found| settings.accepts_export(found.as_ref())), [true, true, false, false, false]);
        assert!(Settings::default().accepts_export(None));
    }

    proptest! {
        #[test]
        fn reported_names_parse_to_the_same_mapping(map in prop::collection::vec("[ab/]{0,3}=?[aB/=]{0,2}", 0..3)) {
            if let Ok(names) = parse_names(&ImportSettings { map, ..ImportSettings::default() }) {
                let row = ImportJob { names, ..ImportJob::default() };
                prop_assert_eq!(parse_names(&Options::default().to_message(&row)).unwrap(), row.names);
            }
        }
    }
}
