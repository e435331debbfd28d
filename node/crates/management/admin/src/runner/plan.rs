//! A change before it is made: its description, and the commands that make it.

use policy::RiskKind;
use state::Command;

use super::change::{Action, Change, Detail, Summary};
use super::cli_command::CliCommand;
use crate::types::{PlannedDeletion, PreviewChangeResponse, WarningCode};

#[derive(Default)]
pub struct Plan<T = ()> {
    pub(crate) change: Change<T>,
    pub(crate) commands: Vec<Command>,
    /// The commands were derived from the resource's state, and so must fail if that has changed.
    pub(super) is_pinned: bool,
    /// Counts against the limit on changes by an account without a role.
    pub(super) is_rate_limited: bool,
}

impl<T> Plan<T> {
    pub(crate) fn pinned(self) -> Plan<T> {
        Plan { is_pinned: true, ..self }
    }
}

impl Plan {
    /// `subject` is a phrase such as "the user ci".
    pub(crate) fn new(action: Action, subject: impl Into<String>, command: CliCommand) -> Plan {
        let mut plan = Plan::with_sentence(subject.into(), command);
        plan.change.summary.action = Some(action);
        plan.change.created = action == Action::Create;
        plan
    }

    /// For an operation that words its own summary.
    pub(crate) fn with_sentence(subject: String, command: CliCommand) -> Plan {
        let summary = Summary { action: None, subject };
        let change = Change { changed: true, summary, command: command.to_string(), ..Change::default() };
        Plan { change, ..Plan::default() }
    }

    /// Creates or updates a resource. One that exists and has no `differences` stays as it is.
    pub(crate) fn put(exists: bool, subject: &str, differences: Vec<Detail>, command: CliCommand) -> Plan {
        let plan = Plan::new(if exists { Action::Update } else { Action::Create }, subject, command);
        plan.unchanged_if(exists && differences.is_empty(), subject).details(differences)
    }

    /// Says that `subject` already is as requested.
    pub(crate) fn unchanged_if(mut self, is_unchanged: bool, subject: &str) -> Plan {
        if is_unchanged {
            let summary = Summary { action: Some(Action::Leave), subject: format!("{subject} unchanged") };
            self.change = Change { summary, command: self.change.command, ..Change::default() };
        }
        self
    }

    pub(crate) fn details(mut self, details: Vec<Detail>) -> Plan {
        self.change.details.extend(details);
        self
    }

    pub(crate) fn effects(self, lines: impl IntoIterator<Item: Into<String>>) -> Plan {
        self.details(lines.into_iter().map(|line| Detail::Effect(line.into())).collect())
    }

    pub(crate) fn warn(mut self, code: WarningCode, texts: impl IntoIterator<Item: Into<String>>) -> Plan {
        self.change.warn(code, texts);
        self
    }

    /// Declares effects that need consent, and warns of them. Each text must say all that is at risk, because consent
    /// covers any later plan with the same text.
    pub(crate) fn risk(mut self, kind: RiskKind, texts: impl IntoIterator<Item: Into<String>>) -> Plan {
        let code = match kind {
            RiskKind::OpensAccess | RiskKind::WidensUpstream => WarningCode::Exposure,
            RiskKind::LocksOut => WarningCode::Availability,
            _ => WarningCode::DataLoss,
        };
        for text in texts {
            let text: String = text.into();
            if self.change.warnings.iter().all(|warning| warning.text != text) {
                self.change.warn(code, [&text]);
            }
            self.change.risks.push(kind.of(text));
        }
        self
    }

    /// Adds the images that the change deletes, and the warnings and risks of their preview.
    pub(crate) fn deleting(mut self, preview: &PreviewChangeResponse) -> Plan {
        self.change.deletions.extend(preview.deletions.iter().map(PlannedDeletion::image));
        self.change.risks.extend_from_slice(&preview.risks);
        self.warn(WarningCode::DataLoss, &preview.warnings)
    }

    pub(crate) fn proposing(mut self, command: Command) -> Plan {
        self.commands.push(command);
        self
    }

    pub(crate) fn rate_limited(self) -> Plan {
        Plan { is_rate_limited: true, ..self }
    }

    pub(crate) fn returning<T>(self, result: T) -> Plan<T> {
        let Plan { change, commands, is_pinned, is_rate_limited } = self;
        Plan { change: change.map(|()| result), commands, is_pinned, is_rate_limited }
    }
}
