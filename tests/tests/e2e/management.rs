//! The CLI, settings files, the management API and the console.

pub(crate) mod apply_file;
mod cli;
mod cli_bench;
mod cli_login;
mod consent;
mod console;
mod console_admin;
mod front_ends;
mod inventory;
pub(crate) mod management_api;
mod omitted_settings;
pub(crate) mod overview;
mod pasted_names;
mod policy_previews;
mod progress;
mod safeguards;
