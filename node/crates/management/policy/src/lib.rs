//! Layer 7: the model of policies that the CLI, `apply -f`, the management API and the console share. Performs no I/O.
//!
//! The state machine has its own rules, because they must never change. A property test in `admin` compares the two.
//!
//! Each module depends only on modules listed below it:
//!
//! ```text
//! warnings      protections that a change ends, policies that override it, and policies weaker than their parent
//! plan          the requests that turn one set of policies into another
//! tree          all policies of a cluster, and inheritance
//! team          the settings that a team adds
//! settings      the settings of one prefix
//! expiry        expiry rules, and their text form
//! rules         quotas and retention rules, and their text form
//! omitted       the settings that a command may omit
//! webhooks      the defaults of a webhook, which the same front ends share
//! rate_limits   the messages for rate limits
//! gates         the settings of signers and gates
//! risk          the effects of a change that need consent
//! scanning      the settings of the advisory database
//! ```

mod expiry;
pub mod gates;
pub mod omitted;
mod plan;
pub mod rate_limits;
pub mod risk;
mod rules;
pub mod scanning;
mod settings;
mod team;
mod tree;
mod warnings;
pub mod webhooks;

pub use expiry::ExpiryRule;
pub use plan::{Stage, depth, plan, plan_in_stages};
pub use risk::RiskKind;
pub use rules::{GLOB_PATTERN, QuotaLimits, RetentionRules, parse_count, parse_period, parse_trash};
pub use settings::{EVERYWHERE, PolicySettings, REGION_PATTERN, Setting};
pub use team::TeamSettings;
pub use tree::{EffectivePolicy, Policies, ancestors, is_within};
pub use warnings::{
    describe_prefix, describe_shorter_trash, dropped_globs, lost_protections, overrides, weaker_policies,
};
