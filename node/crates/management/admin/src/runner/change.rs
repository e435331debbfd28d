//! What a change did or would do, as values. Their `Display` gives the texts of the JSON and gRPC responses.

use derive_more::Display;
use schemars::JsonSchema;
use serde::{Serialize, Serializer};

use crate::types::{Risk, Unapplied, WarningCode};

/// What a request did or, in a dry run, would do.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
#[schemars(rename = "Change_{T}")]
pub struct Change<T = ()> {
    pub dry_run: bool,
    /// False if everything already was as requested.
    pub changed: bool,
    /// True if the resource did not exist before.
    pub created: bool,
    /// The change in one sentence.
    #[serde(serialize_with = "as_text")]
    #[schemars(with = "String")]
    pub summary: Summary,
    /// Its effects, one per line.
    #[serde(serialize_with = "as_lines")]
    #[schemars(with = "Vec<String>")]
    pub details: Vec<Detail>,
    #[serde(serialize_with = "as_lines")]
    #[schemars(with = "Vec<String>")]
    pub warnings: Vec<Warning>,
    /// Up to 3,000 images that retention and size limits delete because of the change, or that go with a cache.
    pub deletions: Vec<String>,
    /// The effects for which `cluster-cli` and the console would ask. A request to the API is its own consent.
    pub risks: Vec<Risk>,
    /// The equivalent command, quoted for a POSIX shell. It contains no secrets. Empty without a role.
    pub command: String,
    /// The revision of the change. Null if nothing was written.
    pub revision: Option<u64>,
    /// The resource's version after the request. Null if it does not exist or has no versions.
    pub etag: Option<String>,
    /// Present if the change takes access away, and has not reached every region. It is made nevertheless.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unapplied: Option<Unapplied>,
    pub result: T,
}

#[derive(Clone, Serialize, JsonSchema)]
pub struct Secret {
    /// The secret that this request generated, if any. It cannot be read again.
    pub secret: Option<String>,
}

/// The name of each variant is the first word of a summary.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
pub enum Action {
    Accept,
    Add,
    Approve,
    Cache,
    Change,
    Clear,
    Cordon,
    Create,
    Delete,
    Disable,
    Enable,
    Import,
    Leave,
    Pause,
    Plan,
    Preview,
    Redeliver,
    Remove,
    Renew,
    Restore,
    Resume,
    Retire,
    Revoke,
    Roll,
    Scan,
    Send,
    Set,
    Start,
    Uncordon,
    Update,
}

#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// `None` if `subject` is a complete sentence.
    pub action: Option<Action>,
    pub subject: String,
}

impl Summary {
    /// The sentence once the change has been made.
    pub fn in_past_tense(&self) -> String {
        match self.action {
            None | Some(Action::Set | Action::Plan) => self.to_string(),
            Some(Action::Leave) => format!("Left {}", self.subject),
            Some(action @ (Action::Send | Action::Redeliver | Action::Scan)) => {
                format!("Started to {} {}", action.to_string().to_lowercase(), self.subject)
            }
            Some(regular) => format!("{}ed {}", regular.to_string().trim_end_matches('e'), self.subject),
        }
    }
}

impl std::fmt::Display for Summary {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.action.iter().try_for_each(|action| write!(formatter, "{action} "))?;
        formatter.write_str(&self.subject)
    }
}

pub(super) const NOT_SET: &str = "not set";

#[derive(Clone, Debug, Display)]
pub enum Detail {
    /// A setting of a new resource, and its value.
    #[display("{_0}: {_1}")]
    Value(&'static str, String),
    #[display("{setting}: {before} -> {after}")]
    Difference {
        setting: &'static str,
        before: String,
        after: String,
    },
    Effect(String),
}

impl Detail {
    /// The setting that differs.
    pub(crate) fn setting(&self) -> Option<&'static str> {
        if let Detail::Difference { setting, .. } = self { Some(setting) } else { None }
    }
}

#[derive(Clone, Debug, Display)]
#[display("{text}")]
pub struct Warning {
    pub code: WarningCode,
    pub text: String,
}

impl<T> Change<T> {
    /// The summary of a dry run, or of a finished change in the past tense.
    pub fn sentence(&self) -> String {
        if self.dry_run { self.summary.to_string() } else { self.summary.in_past_tense() }
    }

    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Change<U> {
        let Change {
            dry_run,
            changed,
            created,
            summary,
            details,
            warnings,
            deletions,
            risks,
            command,
            revision,
            etag,
            ..
        } = self;
        let result = convert(self.result);
        Change {
            dry_run,
            changed,
            created,
            summary,
            details,
            warnings,
            deletions,
            risks,
            command,
            revision,
            etag,
            unapplied: self.unapplied,
            result,
        }
    }

    /// Reports this change and a later one of the same request together.
    pub(crate) fn then(mut self, next: Change) -> Change<T> {
        if !next.changed {
            return self;
        }
        if !self.changed {
            self.summary = next.summary;
            self.command = next.command;
        } else if !next.command.is_empty() {
            self.command += &format!(" && {}", next.command);
        }
        self.details.extend(next.details);
        self.warnings.extend(next.warnings);
        self.risks.extend(next.risks);
        Change {
            changed: true,
            revision: next.revision,
            etag: next.etag,
            unapplied: next.unapplied.or(self.unapplied),
            ..self
        }
    }

    pub fn warn(&mut self, code: WarningCode, texts: impl IntoIterator<Item: Into<String>>) {
        self.warnings.extend(texts.into_iter().map(|text| Warning { code, text: text.into() }));
    }

    pub fn to_message(&self) -> proto::admin::Change {
        let warning =
            |warning: &Warning| proto::admin::Warning { code: warning.code.into(), text: warning.text.clone() };
        let is_replaced = |detail: &&Detail| matches!(detail, Detail::Difference { before, .. } if before != NOT_SET);
        proto::admin::Change {
            changed: self.changed,
            summary: self.summary.to_string(),
            details: self.details.iter().map(Detail::to_string).collect(),
            warnings: self.warnings.iter().map(warning).collect(),
            deletions: self.deletions.clone(),
            unapplied: self.unapplied.clone(),
            risks: self.risks.clone(),
            classified: true,
            needs_consent: false,
            replaced: self.details.iter().filter(is_replaced).map(Detail::to_string).collect(),
        }
    }
}

fn as_text<S: Serializer>(value: &Summary, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(value)
}

fn as_lines<S: Serializer>(values: &[impl ToString], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(values.iter().map(ToString::to_string))
}
