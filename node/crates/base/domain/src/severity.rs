//! How serious a vulnerability is.

/// The severity of an advisory, in ascending order. The ordinals are stored, so they must never change.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display, serde::Serialize, serde::Deserialize,
)]
#[display(rename_all = "lowercase")]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The advisory has not been rated.
    Unknown = 0,
    Low = 1,
    Medium = 2,
    High = 3,
    Critical = 4,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid severity: use critical, high, medium, low or unknown")]
pub struct Error;

impl Severity {
    /// In ascending order, so `ALL[severity as usize]` is `severity`.
    pub const ALL: [Severity; 5] =
        [Severity::Unknown, Severity::Low, Severity::Medium, Severity::High, Severity::Critical];

    /// Ignores case.
    pub fn parse(text: &str) -> Result<Severity, Error> {
        Severity::ALL.into_iter().find(|severity| severity.as_str().eq_ignore_ascii_case(text)).ok_or(Error)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Severity::Unknown => "unknown",
            Severity::Low => "low",
            Severity::Medium => "medium",
            Severity::High => "high",
            Severity::Critical => "critical",
        }
    }
}

impl std::str::FromStr for Severity {
    type Err = Error;

    fn from_str(text: &str) -> Result<Severity, Error> {
        Severity::parse(text)
    }
}

#[cfg(test)]
mod tests {
    use super::Severity;

    #[test]
    fn names_parse_in_any_case_and_ordinals_ascend() {
        for (ordinal, severity) in Severity::ALL.into_iter().enumerate() {
            assert_eq!(severity as usize, ordinal);
            assert_eq!(Severity::parse(&severity.to_string().to_uppercase()), Ok(severity));
        }
        assert!(Severity::ALL.is_sorted());
        assert!(Severity::parse("severe").is_err());
    }
}
