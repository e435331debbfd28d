//! Turns the statements of an OpenVEX document into exceptions. A statement can narrow the scope of an import, but
//! never leave it.

use std::collections::{BTreeSet, HashMap};

use domain::Digest;
use itertools::Itertools as _;
use policy::scanning::normalize_advisory;
use scans::purl::Purl;
use scans::vex::{Statement, Subject, Vex};
use state::View;
use state::access::covers;
use state::rows::ExceptionKey;

use crate::Error;
use crate::types::{NewScanException, ScanExceptionKey};

const REASON_PREFIX: &str = "OpenVEX: ";

#[derive(Default)]
pub(super) struct Import {
    /// Without an expiry.
    pub(super) exceptions: Vec<NewScanException>,
    /// The exceptions of earlier imports that a statement contradicts.
    pub(super) contradicted: Vec<ExceptionKey>,
    pub(super) warnings: Vec<String>,
}

struct ImportScope<'a> {
    prefix: &'a str,
    digest: Option<Digest>,
    /// The repositories in the scope, by the last component of their names.
    names: HashMap<&'a str, Vec<&'a str>>,
    /// Those of this registry.
    hosts: Vec<&'a str>,
}

pub(super) fn read(
    view: &View,
    document: &str,
    (prefix, digest): &(String, Option<Digest>),
    registry_urls: &BTreeSet<String>,
) -> Result<Import, Error> {
    let hint = "pass an OpenVEX document, as `vexctl create` writes it";
    let vex = Vex::parse(document.as_bytes()).map_err(|error| Error::invalid(error, hint))?;
    let repositories = view.repositories_starting_with(prefix)?;
    let hosts = registry_urls.iter().filter_map(|url| url.rsplit('/').next()).collect();
    let mut scope = ImportScope { prefix, digest: *digest, names: HashMap::new(), hosts };
    for name in repositories.iter().map(|(name, _)| name.as_str()).filter(|name| covers(prefix, name)) {
        scope.names.entry(name.rsplit('/').next().unwrap_or(name)).or_default().push(name);
    }
    let mut import = Import::default();
    import.warnings.extend(vex.skipped.iter().map(|reason| format!("skipped {reason}")));
    for statement in &vex.statements {
        match scope.key(statement).map(|key| super::describe_key(&key)) {
            Ok(ScanExceptionKey { advisory, scope, package }) => {
                let reason = format!("{REASON_PREFIX}{}", statement.reason);
                import.exceptions.push(NewScanException { advisory, scope, package, reason, ..Default::default() });
            }
            Err(reason) => import.warnings.push(format!("skipped {}: {reason}", statement.advisory)),
        }
    }
    let affected = vex.affected.iter().filter_map(|statement| scope.key(statement).ok());
    let affected = affected.into_group_map_by(|key| (key.advisory.clone(), key.prefix.clone()));
    for stored in view.scan_exceptions(prefix)?.into_iter().filter(|it| it.reason.starts_with(REASON_PREFIX)) {
        let mut others = affected.get(&(stored.key.advisory.clone(), stored.key.prefix.clone())).into_iter().flatten();
        if (digest.is_none() || *digest == stored.key.digest) && others.any(|other| is_overlap(other, &stored.key)) {
            import.contradicted.push(stored.key);
        }
    }
    Ok(import)
}

/// For keys with the same advisory and prefix.
fn is_overlap(one: &ExceptionKey, other: &ExceptionKey) -> bool {
    let package = |key: &ExceptionKey| key.package.as_deref().and_then(Purl::parse);
    one.image().zip(other.image()).is_none_or(|(one, other)| one == other)
        && package(one).zip(package(other)).is_none_or(|(one, other)| one.overlaps(&other))
}

impl ImportScope<'_> {
    /// The part of this scope that a statement is about, or else the reason to skip it.
    fn key(&self, Statement { advisory, subject, .. }: &Statement) -> Result<ExceptionKey, String> {
        let Subject { repository, digest, package } = subject.clone();
        let usual = normalize_advisory(advisory.trim());
        if usual != *advisory {
            return Err(format!("ids in OpenVEX must be exact; write `{usual}`"));
        }
        let key = ExceptionKey { prefix: self.prefix.to_owned(), advisory: usual, digest: self.digest, package };
        let Some(repository) = repository else { return Ok(key) };
        let repository = self.resolve(&repository)?;
        let is_other_image = (self.digest.is_some() && repository != self.prefix)
            || digest == Some(ExceptionKey::ANY_IMAGE)
            || key.image().zip(digest).is_some_and(|(own, other)| own != other);
        // Security control: vex-import-scope
        if !covers(self.prefix, &repository) || is_other_image {
            return Err(format!("its image in `{repository:.100}` is outside the scope"));
        }
        let digest = digest.or(self.digest).unwrap_or(ExceptionKey::ANY_IMAGE);
        Ok(ExceptionKey { prefix: repository, digest: Some(digest), ..key })
    }

    fn resolve(&self, name: &str) -> Result<String, String> {
        match (name.split_once('/'), self.names.get(name).map(Vec::as_slice).unwrap_or_default()) {
            (Some((host, path)), _) if self.hosts.contains(&host) => Ok(path.to_owned()),
            (Some(_), _) => Err(format!(
                "`{name:.100}` is not in this registry ({}); correct or remove its repository_url",
                self.hosts.join(", ")
            )),
            (None, &[only]) => Ok(only.to_owned()),
            (None, []) => Err(format!("no repository in the scope is named `{name:.100}`")),
            (None, _) => Err(format!("several repositories are named `{name:.100}`; import it for one of them")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statement_never_leaves_the_scope_of_its_import() {
        let names = HashMap::from([("api", vec!["team/api"]), ("web", vec!["team/web", "team/eu/web"])]);
        let [one, two] = [1, 2].map(|byte| Digest::Sha256([byte; 32]));
        let image = format!("team/api@{one}");
        for (prefix, own, repository, digest, expected) in [
            ("team", None, None, None, Some("team")),
            ("team", None, Some("api"), None, Some("team/api@*")),
            ("team", None, Some("here.test/team/new"), None, Some("team/new@*")),
            ("team", None, Some("other.test/team/api"), None, None),
            ("team", None, Some("api"), Some(one), Some(image.as_str())),
            ("team", None, Some("web"), None, None),
            ("team", None, Some("db"), None, None),
            ("team", None, Some("here.test/team-b/api"), None, None),
            ("team/api", Some(one), None, None, Some(image.as_str())),
            ("team/api", Some(one), Some("api"), Some(two), None),
            ("team/api", Some(one), Some("here.test/team/api/v2"), None, None),
        ] {
            let subject = Subject { repository: repository.map(str::to_owned), digest, package: None };
            let statement = Statement { advisory: "CVE-2099-1".to_owned(), subject, reason: String::new() };
            let scope = ImportScope { prefix, digest: own, names: names.clone(), hosts: vec!["here.test"] };
            let narrowed = scope.key(&statement).ok().map(|key| super::super::describe_key(&key).scope);
            assert_eq!(narrowed.as_deref(), expected, "{prefix} {statement:?}");
        }
    }
}
