//! Authorizes, plans and commits changes for every front end.
//!
//! An operation implements [`Mutation`] for its input. [`Context::run`] does the rest, and returns a [`Change`].

mod access;
mod batch;
mod change;
mod cli_command;
mod consent;
mod context;
mod plan;
mod precondition;
mod settings;
mod write;

pub use self::access::Access;
pub(crate) use self::batch::{Batch, Ticket};
pub use self::change::{Action, Change, Detail, Secret, Summary, Warning};
pub use self::cli_command::CliCommand;
pub use self::consent::Consent;
pub(crate) use self::context::Intent;
pub use self::context::{AsOf, Backend, Context};
pub use self::plan::Plan;
pub use self::precondition::Precondition;
pub(crate) use self::settings::{Settings, non_empty};
pub use self::write::{ATTEMPTS_MAX, Mutation, Write};
pub use crate::operation::Operation;
pub use crate::types::{Risk, WarningCode};
pub use policy::{RiskKind, risk};
