//! The description of a repository.

use boxed::boxed;
use consensus::Origin;
use state::command::{Command, TeamChange};
use state::rows::Description;

use crate::error::Error;
use crate::parse::parse_repository;
use crate::phase::Services;
use crate::types::{SetDescriptionRequest, SetDescriptionResponse};

const SUMMARY_CHARS_MAX: usize = 100;

/// The text to store. One that is only whitespace removes the description.
pub fn normalize(text: &str) -> &str {
    if text.trim().is_empty() { "" } else { text }
}

#[boxed]
pub async fn set(
    services: &Services,
    origin: Origin,
    request: SetDescriptionRequest,
) -> Result<SetDescriptionResponse, Error> {
    let repository = parse_repository(&request.repository)?;
    let text = normalize(&request.description).to_owned();
    if text.len() > Description::BYTES_MAX {
        let message = format!("the description has {} bytes, and the limit is {}", text.len(), Description::BYTES_MAX);
        return Err(Error::invalid(message, "shorten it, and link to the rest"));
    }
    let revision = services.execute(origin, Command::Team(TeamChange::SetDescription { repository, text })).await?;
    Ok(SetDescriptionResponse { revision })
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
