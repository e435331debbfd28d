//! The description of a repository.

use boxed::boxed;
use domain::RepositoryName;
use state::Resource;
use state::command::{Command, TeamChange};
use state::rows::{Actions, Description};

use crate::parse::parse_repository;
use crate::types::SetDescriptionRequest;
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan};

const SUMMARY_CHARS_MAX: usize = 100;

/// A longer text goes into a file.
const ARGUMENT_BYTES_MAX: usize = 200;

#[boxed]
impl Mutation for SetDescriptionRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize_repository(&self.repository, Actions::PUSH, Operation::SetDescription)
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        parse_repository(&self.repository).ok().map(Resource::Description)
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let repository = context.existing_repository(&self.repository)?;
        let text = if self.description.trim().is_empty() { String::new() } else { self.description.clone() };
        if text.len() > Description::BYTES_MAX {
            let message =
                format!("the description has {} bytes, and the limit is {}", text.len(), Description::BYTES_MAX);
            return Err(Error::invalid(message, "shorten it, and link to the rest"));
        }
        let old = context.view().description(&repository)?.map(|row| row.text).unwrap_or_default();
        let action = match (old.is_empty(), text.is_empty()) {
            (_, true) => Action::Remove,
            (true, _) => Action::Create,
            _ => Action::Update,
        };
        let subject = format!("the description of {repository}");
        let plan = Plan::new(action, &subject, command(&repository, &text)).unchanged_if(old == text, &subject);
        Ok(plan.proposing(Command::Team(TeamChange::SetDescription { repository, text })))
    }
}

fn command(name: &RepositoryName, text: &str) -> CliCommand {
    let command = CliCommand::new("repo describe").arg(name);
    if text.is_empty() {
        command.flag("--clear")
    } else if text.len() > ARGUMENT_BYTES_MAX || text.contains(domain::text::is_unprintable) {
        command.option("--file", "description.md")
    } else {
        command.option("--text", text)
    }
}

/// The first line with text, without the marks of a heading. It is safe to print in a terminal.
pub fn summary(text: &str) -> String {
    let mut lines = text.lines().map(|line| line.trim().trim_start_matches('#').trim_start());
    let line = lines.find(|line| !line.is_empty()).unwrap_or_default();
    domain::text::escape(&format!("{line:.SUMMARY_CHARS_MAX$}")).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_is_one_short_printable_line() {
        assert_eq!(summary("\r\n## The \u{1b}API\r\nMore"), "The \\u{1b}API");
        assert_eq!(summary(&"é".repeat(500)).chars().count(), SUMMARY_CHARS_MAX);
    }
}
