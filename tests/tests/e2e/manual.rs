//! The commands that the manual quotes.

mod getting_started;
mod incident;
mod quoted_commands;
pub(crate) mod runbooks;
