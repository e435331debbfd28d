//! Registry principals, grants and permissions.

use std::collections::BTreeSet;

use domain::Revision;
use domain::role::robot_owner;
use domain::token::{BCRYPT_HASH_PREFIX, OIDC_PREFIX, PASSWORD_HASH_PREFIX, ROBOT_HASH_PREFIX};

use super::identity::{PreviousSecret, SsoUser};
use super::team::ApprovedIssuer;

/// A registry user or robot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Principal {
    pub name: String,
    /// The password or secret hash, or the OIDC settings.
    pub credential: String,
    /// The groups that operators have assigned. See [`Principal::all_groups`].
    pub groups: BTreeSet<String>,
    /// Expiry in cluster time.
    pub expires_ms: Option<u64>,
    /// Revision of the last credential change. Tokens issued for an earlier generation are invalid.
    pub generation: Revision,
    /// The actor that last updated the principal.
    pub actor: String,
    /// Set for a user who logs in through single sign-on.
    pub sso: Option<SsoUser>,
    /// The groups that teams have assigned, as `NAMESPACE/NAME`, sorted.
    pub team_groups: Vec<String>,
    /// Set while the account is disabled.
    pub is_disabled: bool,
    /// May have expired. See `AccessControl::previous_secret`.
    pub previous_secret: Option<Box<PreviousSecret>>,
}

impl Principal {
    /// The credential of a user without a password. No secret matches it.
    pub const NO_PASSWORD: &'static str = "oidc:user";

    /// False for robots and CI identities, which cannot change permissions without a role.
    pub fn is_user(&self) -> bool {
        Self::is_user_credential(&self.credential)
    }

    /// The user who owns this robot. A user has no owner, even with a name such as `org+robot`.
    pub fn owner(&self) -> Option<&str> {
        robot_owner(&self.name).filter(|_| !self.is_user())
    }

    /// The namespace that a team robot belongs to. A user has none, even with a name such as `org/ci`.
    pub fn namespace(&self) -> Option<&str> {
        self.name.rsplit_once('/').map(|(namespace, _)| namespace).filter(|_| !self.is_user())
    }

    /// The issuer of a CI identity's credential.
    pub(crate) fn issuer_of(credential: &str) -> Option<String> {
        let settings: serde_json::Value = serde_json::from_str(credential.strip_prefix(OIDC_PREFIX)?).ok()?;
        settings.get("issuer")?.as_str().map(str::to_owned)
    }

    /// True for a team's CI identity whose issuer is not approved for its namespace.
    pub(crate) fn lacks_approval(&self, approved: &[ApprovedIssuer]) -> bool {
        let Some(namespace) = self.namespace() else { return false };
        let is_approved = |url: String| approved.iter().any(|issuer| issuer.covers(&url, namespace));
        !Self::is_robot_credential(&self.credential) && !Self::issuer_of(&self.credential).is_some_and(is_approved)
    }

    pub(crate) fn is_user_credential(credential: &str) -> bool {
        credential.starts_with(PASSWORD_HASH_PREFIX) || Self::is_bcrypt(credential) || credential == Self::NO_PASSWORD
    }

    /// The groups that operators have assigned, followed by those that only the issuer gives.
    pub fn all_groups(&self) -> impl Iterator<Item = &str> {
        let mapped = self.sso.iter().flat_map(|user| &user.groups).filter(|group| !self.groups.contains(*group));
        self.groups.iter().chain(mapped).map(String::as_str)
    }

    /// False for a user without a password whom no issuer has confirmed recently.
    pub fn has_active_robots(&self, now_ms: u64) -> bool {
        self.credential != Self::NO_PASSWORD || self.sso.as_ref().is_some_and(|user| now_ms < user.robots_until_ms)
    }

    /// True for a password hash from an `htpasswd` file.
    pub fn is_bcrypt(credential: &str) -> bool {
        credential.starts_with(BCRYPT_HASH_PREFIX)
    }

    /// True if `credential` is the hash of a robot secret.
    pub(crate) fn is_robot_credential(credential: &str) -> bool {
        credential.starts_with(ROBOT_HASH_PREFIX)
    }
}

/// A set of repository actions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Actions {
    pub pull: bool,
    /// Write blobs, manifests and tags.
    pub push: bool,
    pub delete: bool,
    /// Implies pull, push and delete, and allows managing grants. Requires format level 6.
    pub admin: bool,
    /// Read past gates, claim scan jobs and submit their results. Implies pull. Requires format level 14.
    pub scan: bool,
    /// Pull past the pull gate. Implies pull. Requires format level 14.
    pub bypass: bool,
    /// Report deployed images, which an admin may do too. Implies pull. Requires format level 20.
    pub report: bool,
}

impl Actions {
    pub const NONE: Actions =
        Actions { pull: false, push: false, delete: false, admin: false, scan: false, bypass: false, report: false };
    pub const PULL: Actions = Actions { pull: true, ..Actions::NONE };
    pub const PUSH: Actions = Actions { push: true, ..Actions::NONE };
    pub const DELETE: Actions = Actions { delete: true, ..Actions::NONE };
    pub const SCAN: Actions = Actions { scan: true, ..Actions::NONE };
    pub const BYPASS: Actions = Actions { bypass: true, ..Actions::NONE };
    pub const REPORT: Actions = Actions { report: true, ..Actions::NONE };
    /// All that an admin may do, which excludes `scan` and `bypass`.
    pub const ALL: Actions = Actions { pull: true, push: true, delete: true, admin: true, ..Actions::NONE };

    /// Yields the names of the actions in the set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let Actions { pull, push, delete, admin, scan, bypass, report } = self;
        let flags = [
            ("pull", pull),
            ("push", push),
            ("delete", delete),
            ("admin", admin),
            ("scan", scan),
            ("bypass", bypass),
            ("report", report),
        ];
        flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name)
    }

    pub fn is_empty(self) -> bool {
        self == Actions::default()
    }

    /// The part of the set that only operators can grant and revoke, because it can defeat a gate.
    #[must_use]
    pub fn reserved(self) -> Actions {
        Actions { scan: self.scan, bypass: self.bypass, ..Actions::NONE }
    }

    /// Adds the actions that these imply. Grants are stored in this form.
    #[must_use]
    pub fn with_implied(self) -> Actions {
        let actions = if self.admin { self.union(Actions::ALL) } else { self };
        Actions { pull: actions.pull || self.scan || self.bypass || self.report, ..actions }
    }

    #[must_use]
    pub fn union(self, other: Actions) -> Actions {
        Actions {
            pull: self.pull || other.pull,
            push: self.push || other.push,
            delete: self.delete || other.delete,
            admin: self.admin || other.admin,
            scan: self.scan || other.scan,
            bypass: self.bypass || other.bypass,
            report: self.report || other.report,
        }
    }

    #[must_use]
    pub fn intersection(self, other: Actions) -> Actions {
        Actions {
            pull: self.pull && other.pull,
            push: self.push && other.push,
            delete: self.delete && other.delete,
            admin: self.admin && other.admin,
            scan: self.scan && other.scan,
            bypass: self.bypass && other.bypass,
            report: self.report && (other.report || other.admin) || other.report && self.admin,
        }
    }

    /// True if this set is a superset of `other`.
    pub fn includes(self, other: Actions) -> bool {
        let own = Actions { report: self.report || self.admin, ..self };
        own.union(other) == own
    }
}

/// A grantee's permissions under a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    pub actions: Actions,
    /// Globs of the tags that the grantee may move and delete. Empty allows all tags.
    pub tags: Vec<String>,
}

/// A client's effective permissions in one repository.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    pub actions: Actions,
    /// Tags that the client may set.
    pub push_tags: TagFilter,
    /// Tags that the client may delete.
    pub delete_tags: TagFilter,
}

impl Permissions {
    /// Intersects a robot's permissions with those of its `owner`.
    #[must_use]
    pub fn limited_to(mut self, owner: Permissions) -> Permissions {
        self.push_tags.0.extend(owner.push_tags.0);
        self.delete_tags.0.extend(owner.delete_tags.0);
        Permissions { actions: self.actions.intersection(owner.actions), ..self }
    }
}

/// Lists of globs. A tag must match at least one glob in every list, so no lists means any tag.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TagFilter(pub Vec<Vec<String>>);

impl TagFilter {
    /// Flattens the filter into alternatives for display. Globs that must both match are joined by `&`.
    pub fn into_patterns(self) -> Vec<String> {
        let combine = |globs: Vec<String>, others: Vec<String>| {
            globs.iter().flat_map(|glob| others.iter().map(move |other| format!("{glob}&{other}"))).collect()
        };
        self.0.into_iter().reduce(combine).unwrap_or_default()
    }
}
