//! Turns the statements of an OpenVEX document into exceptions. A statement can narrow the scope of an import, but
//! never leave it.

use std::collections::HashMap;

use domain::Digest;
use scans::vex::{Subject, Vex};
use state::View;
use state::access::covers;

use crate::Error;
use crate::types::NewScanException;

/// The repositories in the scope, by the last component of their names.
type Names<'a> = HashMap<&'a str, Vec<&'a str>>;

/// Returns exceptions without an expiry, and warnings for what was skipped.
pub(super) fn read(
    view: &View,
    document: &str,
    scope: &(String, Option<Digest>),
) -> Result<(Vec<NewScanException>, Vec<String>), Error> {
    let (prefix, digest) = scope;
    let hint = "pass an OpenVEX document, as `vexctl create` writes it";
    let vex = Vex::parse(document.as_bytes()).map_err(|error| Error::invalid(error, hint))?;
    let repositories = view.repositories_starting_with(prefix)?;
    let mut names = Names::new();
    for name in repositories.iter().map(|(name, _)| name.as_str()).filter(|name| covers(prefix, name)) {
        names.entry(name.rsplit('/').next().unwrap_or(name)).or_default().push(name);
    }
    let mut exceptions = Vec::new();
    let mut warnings: Vec<String> = vex.skipped.iter().map(|reason| format!("skipped {reason}")).collect();
    for statement in vex.statements {
        match narrow(prefix, *digest, &statement.subject, &names) {
            Ok(scope) => exceptions.push(NewScanException {
                advisory: statement.advisory,
                scope,
                package: statement.subject.package.unwrap_or_default(),
                reason: format!("OpenVEX: {}", statement.reason),
                ..NewScanException::default()
            }),
            Err(reason) => warnings.push(format!("skipped {}: {reason}", statement.advisory)),
        }
    }
    Ok((exceptions, warnings))
}

/// The part of the import's scope that a statement is about, or else the reason to skip it.
fn narrow(prefix: &str, digest: Option<Digest>, subject: &Subject, names: &Names<'_>) -> Result<String, String> {
    let repository = match subject.repository.as_deref() {
        None => prefix,
        Some(name) if name.contains('/') => name,
        Some(name) => match names.get(name).map(Vec::as_slice).unwrap_or_default() {
            &[only] => only,
            [] => return Err(format!("no repository in the scope is named `{name:.100}`")),
            _ => return Err(format!("several repositories are named `{name:.100}`; import it for one of them")),
        },
    };
    let is_other_image = digest.is_some_and(|own| repository != prefix || subject.digest.is_some_and(|it| it != own));
    // Security control: vex-import-scope
    if !covers(prefix, repository) || is_other_image {
        return Err(format!("its image in `{repository:.100}` is outside the scope"));
    }
    Ok(digest.or(subject.digest).map_or_else(|| repository.to_owned(), |digest| format!("{repository}@{digest}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statement_never_leaves_the_scope_of_its_import() {
        let names = Names::from([("api", vec!["team/api"]), ("web", vec!["team/web", "team/eu/web"])]);
        let [one, two] = [1, 2].map(|byte| Digest::Sha256([byte; 32]));
        let image = format!("team/api@{one}");
        for (prefix, own, repository, digest, expected) in [
            ("team", None, None, None, Some("team")),
            ("team", None, Some("api"), None, Some("team/api")),
            ("team", None, Some("team/new"), None, Some("team/new")),
            ("team", None, Some("api"), Some(one), Some(image.as_str())),
            ("team", None, Some("web"), None, None),
            ("team", None, Some("db"), None, None),
            ("team", None, Some("team-b/api"), None, None),
            ("team/api", Some(one), None, None, Some(image.as_str())),
            ("team/api", Some(one), Some("api"), Some(two), None),
            ("team/api", Some(one), Some("team/api/v2"), None, None),
        ] {
            let subject = Subject { repository: repository.map(str::to_owned), digest, package: None };
            assert_eq!(narrow(prefix, own, &subject, &names).ok().as_deref(), expected, "{prefix} {subject:?}");
        }
    }
}
