//! OpenVEX documents, whose statements become exceptions.

use domain::text::is_unprintable;
use scans::findings::ADVISORY_BYTES_MAX;
use scans::purl::Purl;
use scans::vex::{STATEMENTS_MAX, Statement, Vex};
use serde_json::Value;

use super::assert_short_message;

pub fn check(bytes: &[u8]) {
    let Ok(vex) = Vex::parse(bytes).map_err(|error| assert_short_message(&error)) else { return };
    assert!(vex.statements.len() + vex.skipped.len() <= STATEMENTS_MAX);
    assert!(!vex.skipped.concat().contains(is_unprintable));
    for Statement { advisory, subject, reason } in &vex.statements {
        assert!(advisory.len() <= ADVISORY_BYTES_MAX && !format!("{advisory}{reason}").contains(is_unprintable));
        assert!(reason.starts_with("not_affected") || reason.starts_with("fixed"), "{reason}");
        assert!(subject.repository.is_some() || subject.package.is_some(), "no statement covers everything");
        assert!(subject.package.as_deref().is_none_or(|package| Purl::parse(package).is_some()));
    }
    // The longer document may exceed the limit.
    if let Some(Ok(contradicted)) = contradict(bytes).map(|document| Vex::parse(document.as_bytes())) {
        assert!(contradicted.statements.is_empty(), "{contradicted:?}");
    }
}

/// Repeats every statement at the start of the document, with the status `affected`.
fn contradict(bytes: &[u8]) -> Option<String> {
    let mut document: Value = serde_json::from_slice(bytes).ok()?;
    let statements = document.get_mut("statements")?.as_array_mut()?;
    let mut all = statements.clone();
    for statement in &mut all {
        *statement.get_mut("status")? = Value::from("affected");
    }
    all.append(statements);
    *statements = all;
    Some(document.to_string())
}
