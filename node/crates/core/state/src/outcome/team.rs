//! The refusals that concern teams and accounts (format level 14 and later).

use domain::role::TEAM_NAME_RULE;

use crate::rows::ApprovedIssuer;

/// Each message includes a remedy that needs no role.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TeamRefusal {
    #[error("invalid name: use NAMESPACE/NAME, where NAME has {}", TEAM_NAME_RULE)]
    Name,
    /// The prefix of a team's webhook. Below format level 16, also a grant to a team's robot or group.
    #[error("this cannot reach outside the namespace `{namespace}`; choose `{namespace}` or a prefix under it")]
    OutsideNamespace { namespace: String },
    #[error("`{name}` is neither a user nor a robot of this namespace; check its spelling, or create it first")]
    Member { name: String },
    #[error("a team robot cannot be in a group that operators manage; add it to a group of its namespace")]
    OperatorGroup,
    #[error(
        "the identity provider is not approved for this namespace; choose an approved one, or ask an operator to \
         approve it"
    )]
    IssuerNotApproved,
    #[error(
        "invalid issuer URL: use an https:// URL of at most {} bytes, without a user name, query or fragment",
        ApprovedIssuer::URL_BYTES_MAX
    )]
    IssuerUrl,
    #[error("a robot can be disabled only once the upgrade has finished; until then, renew or remove it")]
    NotUser,
    #[error("the account has no password; change the password at the single sign-on provider, or renew the robot")]
    NoPassword,
    /// The compare-and-set on the password hash failed.
    #[error("the password was changed at the same time; try again with the current password")]
    PasswordConflict,
    #[error(
        "the namespace `{namespace}` was removed, and its name is reserved until its trash is empty; use another \
         name, or ask an operator"
    )]
    Removed { namespace: String },
}
