//! The settings of the advisory database and the ids of advisories, as every front end accepts them.

use domain::{Rejection, RepositoryName, Tag};
use proto::admin::ScanDatabaseSettings;

const DAY_MS: u64 = 86_400_000;
pub const MAX_AGE_DEFAULT_MS: u64 = 7 * DAY_MS;
pub const MAX_AGE_MS_MIN: u64 = 1_000;
pub const MAX_AGE_MS_MAX: u64 = 3_650 * DAY_MS;

/// Parses `REPOSITORY:TAG`.
pub fn parse_artifact(text: &str) -> Result<(RepositoryName, Tag), Rejection> {
    let parse = |(repository, tag)| RepositoryName::parse(repository).ok().zip(Tag::parse(tag).ok());
    text.split_once(':').and_then(parse).ok_or_else(|| {
        let reason = format!("`{text:.100}` is not a REPOSITORY:TAG of this registry");
        Rejection::new(reason, "use a name such as tools/trivy-db:2")
    })
}

/// Writes CVE and GitHub ids as their publishers do, so that a second spelling is not a second exception.
pub fn normalize_advisory(id: &str) -> String {
    match id.split_once('-') {
        Some((kind, rest)) if kind.eq_ignore_ascii_case("CVE") => format!("CVE-{rest}"),
        Some((kind, rest)) if kind.eq_ignore_ascii_case("GHSA") => format!("GHSA-{}", rest.to_ascii_lowercase()),
        _ => id.to_owned(),
    }
}

/// The maximum age, with the default filled in.
pub fn max_age_ms(settings: &ScanDatabaseSettings) -> u64 {
    if settings.max_age_ms == 0 { MAX_AGE_DEFAULT_MS } else { settings.max_age_ms }
}

pub fn check(settings: &ScanDatabaseSettings) -> Result<(), Rejection> {
    parse_artifact(&settings.artifact)?;
    if !settings.java.is_empty() {
        parse_artifact(&settings.java)?;
    }
    if settings.java == settings.artifact {
        let reason = "the Java index is not the advisory database";
        return Err(Rejection::new(reason, "use a name such as tools/trivy-java-db:1"));
    }
    if !(MAX_AGE_MS_MIN..=MAX_AGE_MS_MAX).contains(&max_age_ms(settings)) {
        return Err(Rejection::new("the maximum age must be between 1s and 3650d", "use a period such as 7d"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_is_a_tag_of_this_registry() {
        assert!(parse_artifact("ghcr.io/aquasecurity/trivy-db:2").is_ok());
        let by_digest = format!("tools/db@sha256:{}", "0".repeat(64));
        for text in ["", "tools/db", "tools/db:", ":2", "registry:5000/db:2", "Tools/db:2", &by_digest] {
            assert!(parse_artifact(text).is_err(), "{text}");
        }
    }

    #[test]
    fn settings_need_two_different_artifacts_and_a_sensible_age() {
        let is_valid = |java: &str, max_age_ms| {
            check(&ScanDatabaseSettings { artifact: "db:2".to_owned(), java: java.to_owned(), max_age_ms }).is_ok()
        };
        assert!(is_valid("", 0) && is_valid("java:1", DAY_MS));
        assert_eq!([is_valid("db:2", 0), is_valid("java", 0), is_valid("", 1), is_valid("", u64::MAX)], [false; 4]);
    }
}
