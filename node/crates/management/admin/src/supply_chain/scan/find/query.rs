//! The arguments of a search.

use domain::units::parse_duration_ms;
use domain::{Digest, RegionId, RegionName, RepositoryName};
use runtime::clock;
use scans::search::PackageQuery;
use state::View;

use crate::error::REGIONS_HINT;
use crate::images::inventory::parse_prefix;
use crate::local::findings_index::terms::{DocumentKind, Entry, Term};
use crate::paging::{page_limit, unknown_cursor};
use crate::types::FindImagesRequest;
use crate::{Error, ErrorKind, Visibility};

/// For an advisory, and for a package with its version.
pub const TERM_CHARS_MAX: usize = 1024;

#[derive(Clone, Copy)]
pub(super) struct UsageFilter {
    /// Unix time.
    pub(super) since_ms: u64,
    pub(super) region: Option<RegionId>,
}

pub(super) struct Query {
    pub(super) term: Term,
    package: PackageQuery,
    /// The visible part of the requested prefix.
    pub(super) prefixes: Vec<String>,
    pub(super) usage: Option<UsageFilter>,
    pub(super) is_deployed: bool,
    pub(super) after: Option<(RepositoryName, Digest)>,
    pub(super) limit: usize,
}

impl Query {
    pub(super) fn parse(view: &View, visibility: &Visibility, request: &FindImagesRequest) -> Result<Query, Error> {
        if [&request.advisory, &request.package].iter().any(|text| text.chars().count() > TERM_CHARS_MAX) {
            let message = format!("the advisory or package is longer than {TERM_CHARS_MAX} characters");
            return Err(Error::invalid(message, "shorten it"));
        }
        let package = PackageQuery::parse(request.package.trim()).ok_or_else(|| {
            Error::precondition("a search takes no version range or wildcard", "omit the version to list all versions")
        })?;
        let term = match (request.advisory.trim(), request.package.trim()) {
            (advisory, "") if !advisory.is_empty() => Term::Advisory(advisory.to_ascii_lowercase()),
            ("", text) if !text.is_empty() => Term::Package(package.term()),
            _ => return Err(Error::precondition("a search needs either an advisory or a package", "name one of them")),
        };
        let prefix = parse_prefix(&request.prefix)?;
        // Security control: scan-find-visibility
        let prefixes = visibility.prefixes_within(&prefix);
        Ok(Query {
            term,
            package,
            prefixes: prefixes.into_iter().map(str::to_owned).collect(),
            usage: parse_usage(view, &request.used, &request.region)?,
            is_deployed: request.deployed,
            after: parse_cursor(&request.after)?,
            limit: page_limit(request.limit)?,
        })
    }

    pub(super) fn advisory(&self) -> Option<&str> {
        match &self.term {
            Term::Advisory(advisory) => Some(advisory),
            Term::Package(_) => None,
        }
    }

    /// The documents that have the term.
    pub(super) fn kind(&self) -> DocumentKind {
        if self.advisory().is_some() { DocumentKind::Findings } else { DocumentKind::Packages }
    }

    /// True if an entry of the term also has the requested name and version.
    pub(super) fn accepts(&self, entry: &Entry) -> bool {
        self.advisory().is_some() || self.package.matches(&entry.alias, &entry.version)
    }
}

fn parse_usage(view: &View, window: &str, region: &str) -> Result<Option<UsageFilter>, Error> {
    let mut filter = UsageFilter { since_ms: 0, region: None };
    if !window.is_empty() {
        let window_ms =
            parse_duration_ms(window).map_err(|error| Error::invalid(error, "use a duration such as 7d"))?;
        filter.since_ms = clock::wall_ms().saturating_sub(window_ms);
    }
    if !region.is_empty() {
        let name = RegionName::parse(region).map_err(|error| Error::invalid(error, REGIONS_HINT))?;
        let unknown = || Error { kind: ErrorKind::NotFound, ..Error::unknown_region(region) };
        filter.region = Some(view.region_by_name(&name)?.ok_or_else(unknown)?.id);
    }
    Ok((!window.is_empty() || !region.is_empty()).then_some(filter))
}

fn parse_cursor(cursor: &str) -> Result<Option<(RepositoryName, Digest)>, Error> {
    let parse = |(name, digest): (&str, &str)| RepositoryName::parse(name).ok().zip(Digest::parse(digest).ok());
    if cursor.is_empty() {
        return Ok(None);
    }
    cursor.split_once('@').and_then(parse).map(Some).ok_or_else(unknown_cursor)
}
