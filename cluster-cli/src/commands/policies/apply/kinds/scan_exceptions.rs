//! `[[scan_exception]]`: a finding that gates ignore until a given time.

use domain::Digest;
use domain::calendar::{format_rfc3339, parse_rfc3339};
use policy::scanning::normalize_advisory;
use proto::admin::{NewScanException, ScanException, ScanExceptionKey, SetScanExceptionsRequest};

use super::context::{Merge, Transition};
use super::{Kind, Settings, spell};
use crate::commands::policies::apply::values::{self, word};
use crate::commands::policies::apply::{
    Entries, Environment, Fields, Phase, Request, ResourceId, Section, Step, Table,
};
use crate::value_parsers::repository;

const KEYS: &[&str] = &["advisory", "scope", "package", "reason", "expires"];
pub(crate) const SECTION: Section =
    Section { name: "scan_exception", label: "exception for", identity: "advisory", keys: KEYS };

pub(crate) struct ScanExceptionKind;

pub(crate) fn id(exception: &NewScanException) -> ResourceId {
    let id = SECTION.id(&exception.advisory).with_qualifier("scope", &exception.scope);
    if exception.package.is_empty() { id } else { id.with_qualifier("package", &exception.package) }
}

pub(crate) fn stored(exception: ScanException) -> NewScanException {
    let ScanException { advisory, scope, package, reason, expires_at_ms, .. } = exception;
    NewScanException { advisory, scope, package, reason, ttl_ms: 0, expires_at_ms }
}

fn parse_scope(text: &str) -> Result<String, String> {
    let Some((name, digest)) = text.split_once('@') else { return values::prefix(text) };
    if digest == "*" {
        return Ok(format!("{}@*", repository(name)?));
    }
    Ok(format!("{}@{}", repository(name)?, Digest::parse(digest).map_err(|error| error.to_string())?))
}

/// A date without a time stands for the start of that day in UTC.
fn parse_expiry(text: &str) -> Result<u64, String> {
    let parsed = parse_rfc3339(text).or_else(|| parse_rfc3339(&format!("{text}T00:00:00Z")));
    parsed.ok_or_else(|| "expected a date such as 2030-01-31, or a time such as 2030-01-31T12:00:00Z".to_owned())
}

impl Kind for ScanExceptionKind {
    fn read(&self, table: &mut Table, _: &Environment, file: &mut Settings) -> Option<ResourceId> {
        table.require(&["advisory", "scope", "reason", "expires"]);
        let advisory = table.value("advisory", word);
        let scope = table.value("scope", parse_scope);
        let package = table.value("package", word).unwrap_or_default();
        let reason = table.verbatim("reason", word).unwrap_or_default();
        let expires_at_ms = table.value("expires", parse_expiry).unwrap_or_default();
        let advisory = normalize_advisory(&advisory?);
        let exception = NewScanException { advisory, scope: scope?, package, reason, ttl_ms: 0, expires_at_ms };
        let id = id(&exception);
        file.scan_exceptions.insert(id.clone(), exception);
        Some(id)
    }

    fn entries(&self, settings: &Settings) -> Entries<Fields> {
        spell(&settings.scan_exceptions, |exception| {
            let expires = format_rfc3339(exception.expires_at_ms).replace(".000Z", "Z");
            vec![("reason", exception.reason.as_str().into()), ("expires", expires.into())]
        })
    }

    /// A cluster cannot store an exception that has already expired, but keeps one for a while after its expiry.
    fn merge(&self, merge: &Merge<'_>, target: &mut Settings) {
        let stored = &merge.cluster.settings.scan_exceptions;
        target.scan_exceptions = merge.combine(|all| &all.scan_exceptions);
        target
            .scan_exceptions
            .retain(|id, new| new.expires_at_ms > merge.cluster.now_ms || stored.get(id) == Some(&*new));
    }

    fn steps(&self, transition: &Transition<'_>, steps: &mut Vec<Step>) {
        for (id, _, new) in transition.writes(|all| &all.scan_exceptions) {
            let request = SetScanExceptionsRequest { set: vec![new.clone()], remove: Vec::new() };
            steps.push(Step::new(id, Phase::SetGateInputs, Request::ScanExceptions(request)));
        }
        for (id, old) in transition.removals(|all| &all.scan_exceptions) {
            let NewScanException { advisory, scope, package, .. } = old.clone();
            let remove = vec![ScanExceptionKey { advisory, scope, package }];
            let request = SetScanExceptionsRequest { set: Vec::new(), remove };
            steps.push(Step::new(id, Phase::RemoveGateInputs, Request::ScanExceptions(request)));
        }
    }

    fn warnings(&self, transition: &Transition<'_>) -> Vec<String> {
        let now_ms = transition.cluster.now_ms;
        let expired = transition.file.scan_exceptions.iter().filter(|(_, entry)| entry.expires_at_ms <= now_ms);
        expired.map(|(id, _)| format!("{id} has expired; remove the entry, or change `expires`")).collect()
    }
}
