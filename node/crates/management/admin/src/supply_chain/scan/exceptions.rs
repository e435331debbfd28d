//! Exceptions, with which operators accept findings for a limited time.

mod vex;

use std::collections::{BTreeMap, BTreeSet};

use boxed::boxed;
use domain::Digest;
use domain::digest::{decode_hex_bytes, encode_hex};
use domain::text::is_unprintable;
use domain::units::exact_duration;
use health::units::{count, name_some};
use itertools::Itertools;
use runtime::clock;
use scans::Finding;
use state::View;
use state::access::covers;
use state::command::{Command, NewException, ScanChange};
use state::rows::{self, ExceptionKey};

use crate::images::inventory::parse_prefix;
use crate::paging::{page_limit, unknown_cursor};
use crate::parse::parse_repository;
use crate::runner::RiskKind;
use crate::types::{
    ImportScanExceptionsRequest, ImportScanExceptionsResponse, ListScanExceptionsRequest, ListScanExceptionsResponse,
    NewScanException, ScanException, ScanExceptionKey, SetScanExceptionsRequest, WarningCode,
};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan, Visibility};

pub const ADVISORY_BYTES_MAX: usize = rows::NewAdvisory::ID_BYTES_MAX;
pub const PACKAGE_BYTES_MAX: usize = rows::ScanException::PACKAGE_BYTES_MAX;
pub const REASON_BYTES_MAX: usize = ScanChange::REASON_BYTES_MAX;
pub const TTL_MS_MAX: u64 = rows::ScanException::TTL_MS_MAX;
const WARNINGS_MAX: usize = 50;

/// Of the exceptions that cover a finding, the one that lasts longest.
pub(super) fn covering<'a>(all: &'a [rows::ScanException], finding: &Finding) -> Option<&'a rows::ScanException> {
    let covering = all.iter().filter(|it| finding.is_covered_by(&it.key.advisory, it.key.package.as_deref()));
    covering.max_by_key(|exception| exception.until_ms)
}

fn describe_key(key: &ExceptionKey) -> ScanExceptionKey {
    ScanExceptionKey {
        advisory: key.advisory.clone(),
        scope: match key.image() {
            Some(digest) => format!("{}@{digest}", key.prefix),
            None if key.digest.is_some() => format!("{}@*", key.prefix),
            None => key.prefix.clone(),
        },
        package: key.package.clone().unwrap_or_default(),
    }
}

/// `now_ms` is cluster time.
pub(super) fn describe(exception: &rows::ScanException, now_ms: u64, visibility: &Visibility) -> ScanException {
    let ScanExceptionKey { advisory, scope, package } = describe_key(&exception.key);
    ScanException {
        advisory,
        scope,
        package,
        reason: exception.reason.clone(),
        author: visibility.author(&exception.author),
        created_at_ms: exception.created_at_ms,
        expires_at_ms: exception.expires_at_ms,
        expired: exception.is_expired(now_ms),
    }
}

fn parse_advisory(text: &str) -> Result<String, Error> {
    let text = text.trim();
    if text.is_empty() || text.len() > ADVISORY_BYTES_MAX || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        let hint = format!("use an id such as CVE-2099-0001, of up to {ADVISORY_BYTES_MAX} characters without spaces");
        return Err(Error::invalid(format!("`{text:.100}` is not an advisory id"), hint));
    }
    Ok(policy::scanning::normalize_advisory(text))
}

/// A prefix, or a repository with a digest or `*`.
fn parse_scope(text: &str) -> Result<(String, Option<Digest>), Error> {
    let hint = "use a repository prefix, or REPOSITORY@DIGEST. A tag can move, so it cannot have an exception";
    let invalid = |error: Error| Error::invalid(format!("invalid scope: {}", error.message), hint);
    let (repository, _, Some(digest)) = domain::image_name::split(text) else {
        return Ok((parse_prefix(text).map_err(invalid)?, None));
    };
    let digest = if digest == "*" { Ok(ExceptionKey::ANY_IMAGE) } else { Digest::parse(digest) };
    let digest = digest.map_err(|error| Error::invalid(format!("invalid scope: {error}"), hint))?;
    Ok((parse_repository(repository).map_err(invalid)?.to_string(), Some(digest)))
}

fn parse_key(ScanExceptionKey { advisory, scope, package }: &ScanExceptionKey) -> Result<ExceptionKey, Error> {
    let (prefix, digest) = parse_scope(scope)?;
    if package.len() > PACKAGE_BYTES_MAX || package.contains(is_unprintable) {
        let message = format!("the package name has control characters, or more than {PACKAGE_BYTES_MAX} bytes");
        return Err(Error::invalid(message, "copy the name from the finding"));
    }
    let package = Some(package.trim().to_owned()).filter(|package| !package.is_empty());
    Ok(ExceptionKey { prefix, advisory: parse_advisory(advisory)?, digest, package })
}

/// Returns the lifetime and the Unix time of the expiry, given one of them.
fn parse_expiry(ttl_ms: u64, expires_at_ms: u64, now_ms: u64) -> Result<(u64, u64), Error> {
    let lifetime_ms = match (ttl_ms, expires_at_ms) {
        (0, at_ms) => at_ms.saturating_sub(now_ms),
        (ttl_ms, 0) => ttl_ms,
        _ => return Err(Error::invalid("the exception has both a lifetime and an expiry", "give one of them")),
    };
    if !(1..=TTL_MS_MAX).contains(&lifetime_ms) {
        let message = "an exception must expire in the future, and within ten years";
        return Err(Error::invalid(message, "use a lifetime such as 30d"));
    }
    Ok((lifetime_ms, now_ms + lifetime_ms))
}

fn parse_new(new: NewScanException, now_ms: u64) -> Result<NewException, Error> {
    let NewScanException { advisory, scope, package, reason, ttl_ms, expires_at_ms } = new;
    let key = parse_key(&ScanExceptionKey { advisory, scope, package })?;
    if reason.trim().is_empty() || reason.len() > REASON_BYTES_MAX {
        let message = format!("the exception for {} needs a reason of 1 to {REASON_BYTES_MAX} bytes", key.advisory);
        return Err(Error::invalid(message, "say why the finding is acceptable"));
    }
    let (ttl_ms, expires_at_ms) = parse_expiry(ttl_ms, expires_at_ms, now_ms)?;
    Ok(NewException { key, reason, ttl_ms, expires_at_ms })
}

/// The most exceptions of an import that its report lists.
const DETAILS_MAX: usize = 100;

#[boxed]
impl Mutation for SetScanExceptionsRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::SetScanExceptions)
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let now_ms = clock::wall_ms();
        let remove: Vec<_> = self.remove.iter().map(parse_key).try_collect()?;
        let set: Vec<_> = self.set.iter().map(|new| parse_new(new.clone(), now_ms)).try_collect()?;
        let plan = match (self.set.as_slice(), self.remove.as_slice()) {
            ([], []) => return Err(Error::no_change()),
            ([], [key]) => {
                let subject = format!("the exception for {}", phrase(key));
                Plan::new(Action::Remove, subject, command("scan exception remove", key))
            }
            ([new], []) => {
                let key = describe_key(&set[0].key);
                let ttl = exact_duration(new.ttl_ms.max(new.expires_at_ms.saturating_sub(now_ms)));
                let command =
                    command("scan exception create", &key).option("--ttl", &ttl).option("--reason", &new.reason);
                Plan::new(Action::Accept, format!("{} for {ttl}", phrase(&key)), command)
            }
            _ => Plan::new(Action::Change, format!("{} exceptions", set.len() + remove.len()), CliCommand::default()),
        };
        let plan = plan.risk(RiskKind::EndsProtection, passing_gates(context.view(), &set)?);
        Ok(with_commands(plan.warn(WarningCode::NoEffect, unmatched_scopes(context.view(), &set)?), set, remove))
    }
}

fn phrase(ScanExceptionKey { advisory, scope, package }: &ScanExceptionKey) -> String {
    let package = if package.is_empty() { String::new() } else { format!(" ({package})") };
    format!("{advisory}{package} in {}", crate::syntax::describe_prefix(scope))
}

fn command(subcommand: &str, key: &ScanExceptionKey) -> CliCommand {
    let package = Some(&key.package).filter(|package| !package.is_empty());
    CliCommand::new(subcommand).arg(&key.advisory).prefix(&key.scope).options("--package", package)
}

/// Splits the changes into commands of bounded size.
fn with_commands(mut plan: Plan, mut set: Vec<NewException>, mut remove: Vec<ExceptionKey>) -> Plan {
    while !set.is_empty() || !remove.is_empty() {
        let removed: Vec<_> = remove.drain(..remove.len().min(ScanChange::ITEMS_MAX)).collect();
        let added = set.drain(..set.len().min(ScanChange::ITEMS_MAX - removed.len())).collect();
        let change = ScanChange::SetExceptions { set: added, remove: removed };
        plan = plan.proposing(Command::Scan(change));
    }
    plan
}

/// Names the findings that a gate stops refusing. Elsewhere, an exception changes only the reports.
fn passing_gates(view: &View, set: &[NewException]) -> Result<Option<String>, Error> {
    let mut guarded = BTreeSet::new();
    for scope in BTreeSet::from_iter(set.iter().map(|new| new.key.prefix.as_str())) {
        if view.related_gates(scope)?.values().any(|row| row.gate.deny.is_some() && !row.gate.observe) {
            guarded.insert(scope);
        }
    }
    let passing = set.iter().filter(|new| guarded.contains(new.key.prefix.as_str()));
    let names = Vec::from_iter(passing.map(|new| phrase(&describe_key(&new.key))));
    Ok((!names.is_empty()).then(|| format!("gates stop refusing {}", name_some(&names, WARNINGS_MAX))))
}

/// Warns of scopes that are probably mistyped.
fn unmatched_scopes(view: &View, set: &[NewException]) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    for NewException { key, .. } in set.iter().take(WARNINGS_MAX) {
        let exists = match &key.image() {
            Some(digest) => view.manifest(&parse_repository(&key.prefix)?, digest)?.is_some(),
            None => key.prefix.is_empty() || view.next_repository_under(&key.prefix, None)?.is_some(),
        };
        let warning = format!("no image is in the scope `{}` yet", describe_key(key).scope);
        if !exists && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
    Ok(warnings)
}

#[boxed]
impl Mutation<ImportScanExceptionsResponse> for ImportScanExceptionsRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::ImportScanExceptions)
    }

    async fn plan(&self, context: &Context) -> Result<Plan<ImportScanExceptionsResponse>, Error> {
        let ImportScanExceptionsRequest { document, scope, ttl_ms, dry_run: _ } = self.clone();
        let scope = parse_scope(&scope)?;
        let now_ms = clock::wall_ms();
        parse_expiry(ttl_ms, 0, now_ms)?;
        let view = context.shared_view();
        let urls = crate::accounts::sso::registry_urls(context.services())?;
        let vex::Import { exceptions, mut contradicted, mut warnings } =
            runtime::spawn_blocking(move || vex::read(&view, &document, &scope, &urls)).await??;
        let mut by_key = BTreeMap::new();
        for statement in exceptions {
            match parse_new(NewScanException { ttl_ms, ..statement }, now_ms) {
                Ok(new) => drop(by_key.insert(new.key.clone(), new)),
                Err(error) => warnings.push(format!("skipped a statement: {error}")),
            }
        }
        let skipped = warnings.len() as u64;
        if warnings.len() > WARNINGS_MAX {
            let rest = warnings.split_off(WARNINGS_MAX).len();
            warnings.push(format!("skipped {rest} more statements"));
        }
        contradicted.retain(|key| !by_key.contains_key(key));
        let describe_removal = |key: &ExceptionKey| {
            format!("the document withdraws the imported exception for {}", phrase(&describe_key(key)))
        };
        let imported = Vec::from_iter(by_key.keys().map(describe_key));
        let ttl = exact_duration(ttl_ms);
        let command = CliCommand::new("scan exception import vex.json").prefix(&self.scope).option("--ttl", &ttl);
        let plan =
            Plan::new(Action::Import, format!("{} for {ttl}", count(imported.len() as u64, "exception")), command)
                .unchanged_if(imported.is_empty() && contradicted.is_empty(), "the exceptions")
                .effects(imported.iter().take(DETAILS_MAX).map(phrase))
                .warn(WarningCode::Gate, contradicted.iter().take(DETAILS_MAX).map(describe_removal))
                .warn(WarningCode::NoEffect, warnings);
        let response = ImportScanExceptionsResponse { imported, skipped, ..Default::default() };
        let set = Vec::from_iter(by_key.into_values());
        let plan = plan.risk(RiskKind::EndsProtection, passing_gates(context.view(), &set)?);
        Ok(with_commands(plan, set, contradicted).returning(response))
    }
}

/// Lists the exceptions that can apply to a visible repository. This is a scan, so use `spawn_blocking`.
pub fn page(context: &Context, request: &ListScanExceptionsRequest) -> Result<ListScanExceptionsResponse, Error> {
    let view = context.view();
    let limit = page_limit(request.limit)?;
    let after = decode_hex_bytes(&request.after).ok_or_else(unknown_cursor)?;
    let prefix = parse_prefix(&request.prefix)?;
    let mut sorted = BTreeMap::new();
    // Security control: scan-exception-visibility
    let prefixes = context.visibility().prefixes_within(&prefix);
    for prefix in prefixes {
        let mut inherited = view.inherited_scan_exceptions(prefix)?;
        inherited.retain(|exception| exception.key.digest.is_none() || covers(prefix, &exception.key.prefix));
        for exception in inherited.into_iter().chain(view.scan_exceptions(prefix)?) {
            let ScanExceptionKey { advisory, scope, package } = describe_key(&exception.key);
            let position = format!("{scope}\0{advisory}\0{package}").into_bytes();
            if position > after && (request.advisory.is_empty() || advisory.eq_ignore_ascii_case(&request.advisory)) {
                sorted.insert(position, exception);
            }
        }
    }
    let now_ms = view.cluster_time_ms()?;
    Ok(ListScanExceptionsResponse {
        items: sorted.values().take(limit).map(|exception| describe(exception, now_ms, context.visibility())).collect(),
        next: sorted.keys().nth(limit - 1).filter(|_| sorted.len() > limit).map(|position| encode_hex(position)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advisory_has_one_spelling() {
        let parsed = [" cve-2099-0001", "ghsa-AB12-cd34", "openSUSE-SU-2099:1"].map(|id| parse_advisory(id).unwrap());
        assert_eq!(parsed, ["CVE-2099-0001", "GHSA-ab12-cd34", "openSUSE-SU-2099:1"]);
        for id in ["", "CVE 1", "CVE-\u{1b}", &"A".repeat(ADVISORY_BYTES_MAX + 1)] {
            assert!(parse_advisory(id).is_err(), "{id}");
        }
    }

    #[test]
    fn scope_is_a_prefix_or_one_image() {
        let digest = Digest::Sha256([1; 32]);
        assert_eq!(parse_scope("team/"), Ok(("team".to_owned(), None)));
        assert_eq!(parse_scope(&format!("team/api@{digest}")), Ok(("team/api".to_owned(), Some(digest))));
        for scope in ["team/api:v1", "team/api@v1", &format!("@{digest}"), "*"] {
            assert!(parse_scope(scope).is_err(), "{scope}");
        }
    }

    #[test]
    fn exception_must_expire_in_the_future() {
        assert_eq!([parse_expiry(5, 0, 100), parse_expiry(0, 105, 100)], [Ok((5, 105)), Ok((5, 105))]);
        for (ttl_ms, expires_at_ms) in [(0, 0), (0, 100), (5, 105), (u64::MAX, 0), (0, u64::MAX)] {
            assert!(parse_expiry(ttl_ms, expires_at_ms, 100).is_err(), "{ttl_ms} {expires_at_ms}");
        }
    }
}
