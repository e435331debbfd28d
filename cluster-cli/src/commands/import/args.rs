//! Arguments of `import`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use domain::site::parse_site_name;
use domain::{RegionName, RepositoryName};
use proto::admin::{ImportSettings, StartImportRequest};

use crate::client::omitted;
use crate::commands::policies::preview::Review;
use crate::commands::remote::connection::Connection;
use crate::commands::remote::{Named, or_empty};
use crate::options::read_text;
use crate::value_parsers::{duration_ms, region_name, repository};
use crate::{CommonArgs, Failure};

#[derive(Debug, Subcommand)]
pub(crate) enum ImportCommand {
    /// Copy another registry, an OCI layout, a `docker save` archive, or the storage of CNCF distribution
    Start(Box<ImportStart>),
    /// Show an import's progress, rate, ETA and failed images
    #[command(after_help = "Examples:\n  cluster-cli import status old --wait")]
    Status {
        /// Import name. Default: all imports
        name: Option<String>,
        /// Wait for the end of the current pass. Exit with code 1 if the import is paused or something fails
        #[arg(long, requires = "name")]
        wait: bool,
        /// Refresh every second. With --json, print one object per line
        #[arg(long, short, requires = "name", conflicts_with = "wait")]
        watch: bool,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Run another pass, which copies what has changed and retries failed images
    #[command(after_help = "Examples:\n  cluster-cli import sync old --wait")]
    Sync {
        #[command(flatten)]
        import: Named,
        /// Show progress until the pass ends
        #[arg(long)]
        wait: bool,
    },
    /// Compare tags, digests and referrers with the source, and check the stored blobs
    #[command(after_help = "Examples:\n  cluster-cli import verify old\n\n\
        Exit codes: 0 no differences, 1 differences, problems or unchecked images, 3 a member did not respond.")]
    Verify(Named),
    /// Accept pushes to the imported repositories, and fall back to the source for reads
    #[command(after_help = "Examples:\n  cluster-cli import cutover old --source-url https://old.example.com")]
    Cutover {
        #[command(flatten)]
        import: Named,
        /// Second address of the source, which still reaches it after the DNS switch
        #[arg(long, value_name = "URL")]
        source_url: Option<String>,
    },
    /// Run a last pass, verify it, and detach the source
    #[command(
        after_help = "Examples:\n  cluster-cli import finish old\n  cluster-cli import finish old --waive app:v1"
    )]
    Finish {
        #[command(flatten)]
        import: Named,
        /// Finish although this item differs or is unchecked. Name it as `import verify` does (repeatable)
        #[arg(long, value_name = "ITEM", value_delimiter = ',')]
        waive: Vec<String>,
        /// Detach the source even if it is unreachable or differences remain
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        review: Review,
    },
    /// List imports and their progress
    #[command(after_help = "Examples:\n  cluster-cli import list --json")]
    List(CommonArgs),
    /// Stop copying until `import resume`
    #[command(after_help = "Examples:\n  cluster-cli import pause old")]
    Pause(Named),
    /// Continue a paused import, or apply the deletions and tag moves that a running one withholds
    #[command(after_help = "Examples:\n  cluster-cli import resume old")]
    Resume {
        #[command(flatten)]
        import: Named,
        /// Show which tags the next pass would move or delete, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete an import. The images that it copied remain, and retention applies to them
    #[command(after_help = "Examples:\n  cluster-cli import cancel old")]
    Cancel {
        #[command(flatten)]
        import: Named,
        #[command(flatten)]
        review: Review,
    },
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli import start old --from https://old.example.com --username admin --password-stdin --dry-run
  cluster-cli import start old --from /var/lib/registry --htpasswd /etc/docker/registry/htpasswd --wait
  cluster-cli import start old --from s3://registry/data --map library=base
  cluster-cli import start vendor --from https://vendor.example.com --repository tools/agent --every 15m
  cluster-cli import start central --from https://registry.example.com --follow --prune --bandwidth 2MB/s
  cluster-cli import start restore --restore --from /backup/delta --base /backup/full --wait

The import runs in the cluster, and continues if you interrupt this command.")]
#[command(group(ArgGroup::new("with_gitlab").multiple(true).args(["gitlab_api", "replace"])))]
#[command(group(ArgGroup::new("with_follow").multiple(true).args(["follow", "replace"])))]
#[command(group(ArgGroup::new("with_prune").multiple(true).args(["prune", "replace"])))]
pub(crate) struct ImportStart {
    /// Import name
    name: String,
    /// Registry URL, s3://BUCKET/PATH, or a directory or tar file on a node. With --replace, omit it to keep the source
    #[arg(long, value_name = "SOURCE", required_unless_present = "replace", value_parser = source)]
    from: Option<String>,
    /// Earlier export that has blobs which an incremental export omits (repeatable). Its tags are not imported
    #[arg(long = "base", value_name = "EXPORT", value_parser = source)]
    bases: Vec<String>,
    /// Complete a restore from this cluster's newest export. Tags follow the export only if it is newer than the backup
    #[arg(long)]
    restore: bool,
    /// Put this prefix before every repository name. Default: keep the names
    #[arg(long, value_parser = repository)]
    prefix: Option<RepositoryName>,
    /// Rename a prefix (repeatable)
    #[arg(long, value_name = "SOURCE=LOCAL")]
    map: Vec<String>,
    /// Only copy the source's repositories that match this glob (repeatable)
    #[arg(long, value_name = "GLOB")]
    include: Vec<String>,
    /// Skip the source's repositories that match this glob (repeatable)
    #[arg(long, value_name = "GLOB")]
    exclude: Vec<String>,
    /// Only copy tags that match this glob (repeatable)
    #[arg(long, value_name = "GLOB")]
    tags: Vec<String>,
    /// Copy every manifest of a directory or bucket, but no tag. Use it for Harbor's storage, whose tags are outdated
    #[arg(long, conflicts_with_all = ["tags", "prune", "restore"])]
    no_tags: bool,
    /// Copy this repository instead of listing the catalog (repeatable)
    #[arg(long = "repository", value_name = "NAME", value_parser = repository)]
    repositories: Vec<RepositoryName>,
    /// Like --repository, with one name per line. `#` starts a comment
    #[arg(long, value_name = "FILE")]
    repositories_file: Option<PathBuf>,
    /// List repositories through the API of this GitLab instance, such as `https://gitlab.example.com`
    #[arg(long, value_name = "URL")]
    gitlab_api: Option<String>,
    /// GitLab project or group to list. Default: all projects of the account
    #[arg(long, value_name = "PATH", requires = "with_gitlab")]
    gitlab_path: Option<String>,
    /// Repeat at this interval, as a scheduled import
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    every: Option<u64>,
    /// Copy changes as soon as the source, another Longshore cluster, reports them. A full pass runs daily
    #[arg(long)]
    follow: bool,
    /// Name under which the source lists this site. Default: the region, the import and the start of the cluster id
    #[arg(long, value_name = "NAME", requires = "with_follow", value_parser = parse_site_name)]
    site: Option<String>,
    /// Download limit, such as 2MB/s, 0 or none. Default: the node's `replication.bandwidth`
    #[arg(long, value_name = "RATE")]
    bandwidth: Option<String>,
    /// Other limit by weekday and UTC time, such as 'mon-fri 08:00-18:00 0' (repeatable). The first match applies
    #[arg(long, value_name = "WINDOW")]
    bandwidth_hours: Vec<String>,
    /// Delete imported tags that the source no longer has, and the images that no tag needs any more
    #[arg(long)]
    prune: bool,
    /// Largest share of the imported tags that may be deleted within a day. Default: 25
    #[arg(long, value_name = "PERCENT", requires = "with_prune")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100))]
    prune_max: Option<u32>,
    /// Also move tags that existed before the import started
    #[arg(long)]
    overwrite: bool,
    /// Use the blobs of any local repository without reading them from the source. Only for a trusted source
    #[arg(long)]
    link_existing: bool,
    /// Run the import in this region. Default: the cluster chooses
    #[arg(long, value_name = "REGION", value_parser = region_name)]
    via: Option<RegionName>,
    /// Number of images to copy concurrently, at most 128. It also limits the requests for their parts. Default: 32
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    concurrency: Option<u32>,
    /// Also create the accounts of this htpasswd file, like `user import`
    #[arg(long, value_name = "FILE")]
    pub(super) htpasswd: Option<PathBuf>,
    /// Change an existing import, and run another pass. Omitted settings are kept. A new --from drops the
    /// connection options, --base, --restore, --no-tags, --gitlab-api, --link-existing, --prune and --overwrite
    #[arg(long)]
    replace: bool,
    /// Show what would be copied, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Show progress until the first pass ends. Exit with code 1 if an image fails
    #[arg(long)]
    pub(super) wait: bool,
    #[command(flatten)]
    pub(super) common: CommonArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Makes a path absolute, because the node has another working directory.
fn source(text: &str) -> Result<String, String> {
    if text.contains("://") || text.starts_with('/') || text.starts_with(super::restore::SOURCE_PREFIX) {
        return Ok(text.to_owned());
    }
    let path = std::fs::canonicalize(text).ok().and_then(|path| path.into_os_string().into_string().ok());
    let expected = "no such file or directory; use https://HOST for a registry, or an absolute path on a node";
    path.ok_or_else(|| expected.to_owned())
}

/// An empty list is an error, because it would select the whole catalog.
fn parse_names(text: &str) -> Result<Vec<RepositoryName>, String> {
    let lines = (1..).zip(text.lines().map(|line| line.split('#').next().unwrap_or_default().trim()));
    let parse = |(number, name)| repository(name).map_err(|error| format!("line {number}: {error}"));
    let names: Vec<_> = lines.filter(|(_, name)| !name.is_empty()).map(parse).collect::<Result<_, _>>()?;
    if names.is_empty() { Err("the file names no repository".to_owned()) } else { Ok(names) }
}

impl ImportStart {
    pub(super) fn into_request(mut self) -> Result<StartImportRequest, Failure> {
        if let Some(file) = &self.repositories_file {
            let hint = "write one repository per line, without host or tag";
            let invalid = |error| Failure::usage(format!("{}: {error}", file.display()), hint);
            self.repositories.extend(parse_names(&read_text(file)?).map_err(invalid)?);
        }
        let settings = ImportSettings {
            prefix: or_empty(self.prefix),
            map: self.map,
            include: self.include,
            exclude: self.exclude,
            tags: self.tags,
            no_tags: self.no_tags,
            repositories: self.repositories.iter().map(ToString::to_string).collect(),
            gitlab_api: or_empty(self.gitlab_api),
            gitlab_path: or_empty(self.gitlab_path),
            every_ms: self.every.unwrap_or(0),
            follow: self.follow,
            site: or_empty(self.site),
            bandwidth: or_empty(self.bandwidth),
            bandwidth_hours: self.bandwidth_hours.join(", "),
            prune: self.prune,
            prune_max_percent: self.prune_max,
            overwrite: self.overwrite,
            link_existing: self.link_existing,
            restore: self.restore,
            bases: self.bases,
            via: or_empty(self.via),
            concurrency: self.concurrency.unwrap_or(0),
        };
        let connection = self.connection.resolve(self.from)?;
        Ok(StartImportRequest {
            name: self.name,
            connection,
            settings: Some(settings),
            replace: self.replace,
            keep: omitted::settings(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_directory_becomes_absolute() {
        assert_eq!(PathBuf::from(source(".").unwrap()), std::env::current_dir().unwrap());
    }

    #[test]
    fn host_without_a_scheme_is_not_taken_for_a_directory() {
        assert!(source("old.example.com").unwrap_err().contains("https://HOST"));
    }

    #[test]
    fn name_list_skips_comments_and_blank_lines() {
        assert_eq!(parse_names("# base\r\n\r\n team/api # main\r\n").unwrap(), [repository("team/api").unwrap()]);
    }

    #[test]
    fn empty_or_invalid_name_list_is_refused() {
        assert!(parse_names("# none\n").is_err());
        assert!(parse_names("a\n\nb:v1").unwrap_err().starts_with("line 3: "));
    }
}
