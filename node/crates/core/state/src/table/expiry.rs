//! Keys and row encodings for expiry rules, and for the time since which uses have been recorded for them.

use super::Error;
use super::identity::named;
use super::read::ReadState;
use super::space::{KeyBuilder, Space};
use crate::codec::impl_row;
use crate::rows::{ExpiryRule, Policy};

/// The operators' rules of one prefix. Without rules, the prefix is exempt from those of its parent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExpiryRow(pub(crate) Vec<ExpiryRule>);

/// Since `since_ms` of cluster time, the uses under a prefix have been recorded precisely enough for a rule whose age
/// is `age_ms` or longer. That includes repositories where the rule does not apply, because it may apply there later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UseWindow {
    pub(crate) age_ms: u64,
    pub(crate) since_ms: u64,
}

/// One window for each expiry rule that the operators, or a team, have set on a prefix. Never empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UseWindowsRow(pub(crate) Vec<UseWindow>);

impl_row!(ExpiryRule { pattern, age_ms });
impl_row!(ExpiryRow(_));
impl_row!(UseWindow { age_ms, since_ms });
impl_row!(UseWindowsRow(_));

pub(crate) fn expiry_key(prefix: &str) -> Vec<u8> {
    named(Space::Expiries, prefix)
}

pub(crate) fn use_windows_key(is_team: bool, prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::UseWindows).raw(&[u8::from(is_team)]).raw(prefix.as_bytes()).build()
}

/// The windows of all prefixes of a name.
pub(crate) fn use_windows(state: &impl ReadState, name: &str) -> Result<Vec<UseWindow>, Error> {
    let mut windows = Vec::new();
    for prefix in Policy::prefixes(name) {
        for is_team in [false, true] {
            let UseWindowsRow(own) = state.row(&use_windows_key(is_team, prefix))?.unwrap_or_default();
            windows.extend(own);
        }
    }
    Ok(windows)
}

/// The cluster time since which uses are known for a rule with this age.
pub(crate) fn recorded_since_ms(windows: &[UseWindow], age_ms: u64) -> Option<u64> {
    windows.iter().filter(|window| window.age_ms <= age_ms).map(|window| window.since_ms).min()
}
