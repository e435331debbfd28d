//! Events, webhooks, metrics, traces and diagnostics.

mod debug_bundle;
mod doctor;
mod events;
mod monitoring;
mod traces;
mod webhook_outage;
pub(crate) mod webhooks;
