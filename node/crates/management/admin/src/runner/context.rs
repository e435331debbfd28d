//! The caller, and the one state from which they are answered.

use std::collections::BTreeSet;
use std::sync::Arc;

use auth::Viewer;
use domain::{RepositoryName, Role};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Serialize;
use state::access::AccessControl;
use state::rows::{Actions, Policy};
use state::{Resource, View};
use tokio_util::sync::CancellationToken;

use super::batch::Ticket;
use super::consent::Consent;
use super::precondition::Precondition;
use crate::error::LOGIN_HINT;
use crate::syntax::REPOSITORY;
use crate::types::Unapplied;
use crate::{Error, ErrorKind, Operation, Services, Visibility};

/// The parts of a node that operations use.
pub struct Backend {
    pub services: Arc<Services>,
    pub authorizer: Arc<auth::Authorizer>,
    pub monitor: Arc<crate::monitor::Monitor>,
    pub shutdown: CancellationToken,
    /// Reads `upstream.local_names`, which a reload can change.
    pub local_names: Box<dyn Fn() -> Vec<String> + Send + Sync>,
}

/// Whose view an answer is, and how old.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct AsOf {
    /// The region that answered.
    pub region: String,
    /// The last change that the answering node had applied.
    pub revision: u64,
    /// For how long the node has had no contact with a majority of the voters. 0 while it has contact.
    pub age_ms: u64,
    /// True without that contact. Other regions may then have newer data.
    pub stale: bool,
}

/// The first argument of every query and change. It pins pages of the state file, so it must be short-lived.
#[derive(Clone)]
pub struct Context {
    backend: Arc<Backend>,
    viewer: Viewer,
    visibility: Arc<Visibility>,
    administered: Arc<BTreeSet<String>>,
    view: Arc<View>,
    is_dry_run: bool,
    host: String,
    pub(crate) address: String,
    pub precondition: Precondition,
    pub(crate) intent: Intent,
    pub(crate) consent: Option<Arc<Consent>>,
    /// Set if the request is part of a batch.
    pub(super) ticket: Option<Arc<Ticket>>,
    /// Shared by all contexts of one request.
    unapplied: Arc<Mutex<Option<Unapplied>>>,
}

/// How a client wants its changes to be run, where that differs from the default.
#[derive(Clone, Copy, Default)]
pub(crate) struct Intent {
    /// Commit even if nothing changes, because the client expects a revision.
    pub(crate) always_commit: bool,
    /// Leave out the effects of a policy, because the client previews them with a request of its own. A [`Consent`]
    /// needs them all the same.
    pub(crate) skip_preview: bool,
    /// The client has already warned about a doubtful password, when it read it.
    pub(crate) skip_password_warning: bool,
    /// A caller who may not change the operators' policy means the team's.
    pub(crate) fall_back_to_team_policy: bool,
}

impl Context {
    /// Opens the local state, without waiting for any peer.
    pub fn new(backend: &Arc<Backend>, viewer: Viewer, address: &str) -> Result<Context, Error> {
        let view = Arc::new(backend.services.metadata.local_view()?);
        // Permissions must be at least as new as the view, or it could show what was pushed after a revocation.
        let viewer = backend.authorizer.recheck(&viewer)?;
        let visibility = if viewer.role().is_some() || viewer.is_registry_open() {
            Visibility::all()
        } else {
            let granted = Visibility::of(Arc::clone(viewer.access()), viewer.name());
            granted.without(view.removed_namespaces()?)
        };
        let visibility = visibility.for_anonymous(viewer.name().is_none() && !viewer.is_operator());
        let administered = viewer.name().map(|name| viewer.access().administered_prefixes(name)).unwrap_or_default();
        Ok(Context {
            backend: Arc::clone(backend),
            viewer,
            visibility: Arc::new(visibility),
            administered: Arc::new(administered),
            view,
            is_dry_run: false,
            host: String::new(),
            address: address.to_owned(),
            precondition: Precondition::default(),
            intent: Intent::default(),
            consent: None,
            ticket: None,
            unapplied: Arc::default(),
        })
    }

    /// The same request, with the newest local state and permissions.
    pub fn refreshed(&self) -> Result<Context, Error> {
        let context = Context::new(&self.backend, self.viewer.clone(), &self.address)?;
        let context = Context { host: self.host.clone(), intent: self.intent, ticket: self.ticket.clone(), ..context };
        let context = Context { consent: self.consent.clone(), unapplied: Arc::clone(&self.unapplied), ..context };
        Ok(context.with_dry_run(self.is_dry_run).with_precondition(self.precondition.clone()))
    }

    /// `origin` is the `scheme://host` that the client dialled.
    pub fn with_origin(self, origin: &str) -> Context {
        let host = origin.split_once("://").map_or(origin, |(_, host)| host);
        Context { host: host.to_owned(), ..self }
    }

    /// The registry's address, as it appears in image names.
    pub fn host(&self) -> &str {
        &self.host
    }

    pub fn with_dry_run(self, is_dry_run: bool) -> Context {
        Context { is_dry_run, ..self }
    }

    pub(crate) fn with_intent(self, intent: Intent) -> Context {
        Context { intent, ..self }
    }

    /// Changes then fail if they have a risk that `consent` does not accept.
    pub fn with_consent(self, consent: Arc<Consent>) -> Context {
        Context { consent: Some(consent), ..self }
    }

    pub(crate) fn with_ticket(self, ticket: Arc<Ticket>) -> Context {
        Context { ticket: Some(ticket), ..self }
    }

    pub fn with_precondition(self, precondition: Precondition) -> Context {
        Context { precondition, ..self }
    }

    /// The regions that lack a change with which this request has taken access away.
    pub fn unapplied(&self) -> Option<Unapplied> {
        self.unapplied.lock().clone()
    }

    pub(super) fn record_unapplied(&self, unapplied: Option<&Unapplied>) {
        if let Some(unapplied) = unapplied {
            *self.unapplied.lock() = Some(unapplied.clone());
        }
    }

    pub(crate) fn backend(&self) -> &Arc<Backend> {
        &self.backend
    }

    pub(crate) fn services(&self) -> &Arc<Services> {
        &self.backend.services
    }

    pub fn viewer(&self) -> &Viewer {
        &self.viewer
    }

    pub fn visibility(&self) -> &Visibility {
        &self.visibility
    }

    pub(crate) fn view(&self) -> &View {
        &self.view
    }

    /// [`Context::view`], for a query that uses other threads.
    pub(crate) fn shared_view(&self) -> Arc<View> {
        Arc::clone(&self.view)
    }

    pub fn is_dry_run(&self) -> bool {
        self.is_dry_run
    }

    pub fn as_of(&self) -> AsOf {
        let age = self.services().registry.time_without_quorum();
        AsOf {
            region: self.services().metadata.region_name().to_string(),
            revision: self.view.revision().0,
            age_ms: age.map_or(0, |age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            stale: age.is_some(),
        }
    }

    /// Says that this node has no quorum.
    pub fn describe_lost_quorum(&self) -> String {
        let own = self.services().metadata.own_member();
        let voters = if own.is_plain { "regions" } else { "voting nodes" };
        format!("{} cannot reach a majority of the {voters}", own.name)
    }

    /// `None` if the resource does not exist.
    pub fn etag(&self, resource: &Resource) -> Result<Option<String>, Error> {
        Ok(self.view.resource_version(resource)?.map(|version| version.to_string()))
    }

    pub fn has_role(&self, role: Role) -> bool {
        self.viewer.role() >= Some(role)
    }

    /// True if the caller's role permits the operation.
    pub fn may(&self, operation: Operation) -> bool {
        self.has_role(operation.role())
    }

    /// Fails unless the caller's role permits the operation.
    pub fn authorize(&self, operation: Operation) -> Result<(), Error> {
        let role = operation.role();
        if self.has_role(role) {
            return Ok(());
        }
        // A role exposes every namespace, so only those who have one are advised to ask for another.
        let hint = if self.viewer.role().is_some() {
            "ask an owner of the cluster for the role"
        } else if self.administered.is_empty() {
            "ask an operator to do this for you"
        } else {
            "manage your team under Namespaces in the console, or at /api/v1/namespaces; its groups, robots and \
             webhooks are named NAMESPACE/NAME; for anything else, ask an operator"
        };
        Err(self.denied(format!("this needs the role `{role}`"), hint))
    }

    /// The prefixes on which the caller has `admin`. The empty prefix covers all repositories.
    pub fn administered_prefixes(&self) -> &BTreeSet<String> {
        &self.administered
    }

    /// True for a user with `admin` on `prefix` or on a parent. Roles do not count.
    pub fn administers(&self, prefix: &str) -> bool {
        Policy::prefixes(prefix).any(|above| self.administered.contains(above))
    }

    /// True for a namespace's admin whose changes do not rely on a role.
    pub(crate) fn acts_for_team(&self) -> bool {
        !self.has_role(Role::Operate) && !self.administered.is_empty()
    }

    /// True for the namespace's admins, and for every role.
    pub fn may_read_namespace(&self, prefix: &str) -> bool {
        self.has_role(Role::View) || self.administers(prefix)
    }

    /// True for the namespace's admins, and for a role that permits the operation.
    pub fn may_in_namespace(&self, prefix: &str, operation: Operation) -> bool {
        self.may(operation) || self.administers(prefix)
    }

    /// Fails unless [`Context::may_in_namespace`] holds. The answer does not depend on whether the namespace exists.
    pub fn authorize_namespace(&self, prefix: &str, operation: Operation) -> Result<(), Error> {
        REPOSITORY.check(prefix)?;
        // Security control: namespace-admin-only
        if self.may_in_namespace(prefix, operation) {
            return Ok(());
        }
        Err(self.needs_admin(&format!("`{prefix}`"), operation))
    }

    /// The error for an operation that `admin` on `scope` allows. A role would too, but it applies to every namespace.
    pub(crate) fn needs_admin(&self, scope: &str, operation: Operation) -> Error {
        let message = if self.viewer.is_operator() {
            return self.denied(format!("this needs the role `{}`", operation.role()), "ask an owner of the cluster");
        } else if self.viewer.name().is_some() && !self.viewer.is_user() {
            format!("this needs a user with `admin` on {scope}, because a robot cannot manage a namespace")
        } else {
            format!("this needs `admin` on {scope}")
        };
        self.denied(message, "ask an admin of the namespace or an operator")
    }

    /// True if the caller is told that no user, robot or `@GROUP` has this name.
    pub(crate) fn appears_unclaimed(&self, grantee: &str) -> bool {
        if self.viewer.is_operator() {
            return self.access().is_unclaimed(grantee);
        }
        self.viewer.name().is_some_and(|name| self.access().appears_unclaimed(name, grantee))
    }

    /// The name of the calling user or robot.
    pub fn require_account(&self) -> Result<&str, Error> {
        self.viewer.name().ok_or_else(|| Error::new(ErrorKind::Unauthenticated, "this needs a login", LOGIN_HINT))
    }

    /// The error for a missing permission. Anonymous callers are asked to log in instead.
    pub fn denied(&self, message: impl ToString, hint: &str) -> Error {
        match self.viewer.name() {
            Some(name) => {
                let message = format!("{} (you are logged in as `{name}`)", message.to_string());
                Error::new(ErrorKind::PermissionDenied, message, hint)
            }
            None if self.viewer.is_operator() => Error::new(ErrorKind::PermissionDenied, message, hint),
            None => Error::new(ErrorKind::Unauthenticated, message, LOGIN_HINT),
        }
    }

    /// Adds the account and its tag limits to a denial by `apply`, which has no details.
    pub(crate) fn explain_denial(&self, repository: &RepositoryName, needed: Actions, error: Error) -> Error {
        if error.kind != ErrorKind::PermissionDenied {
            return Error { is_bounded: true, ..error };
        }
        let denial = auth::describe_denial(self.viewer.access(), self.viewer.name(), repository, needed);
        let message = format!("{}; {}", error.message, denial.reason);
        Error { message, remedy: denial.remedy.into(), is_bounded: true, ..error }
    }

    /// Fails unless the caller has `needed` on the repository, or a role that permits the operation. `apply` checks it
    /// again, and also checks each tag.
    pub(crate) fn authorize_repository(&self, name: &str, needed: Actions, operation: Operation) -> Result<(), Error> {
        let name = self.visible_repository(name)?;
        if self.may(operation) || self.viewer.permissions(&name).actions.includes(needed) {
            return Ok(());
        }
        if self.viewer.is_operator() {
            return self.authorize(operation);
        }
        let needed = needed.names().last().unwrap_or_default();
        let message = format!("this needs the `{needed}` permission on `{name}`");
        Err(self.denied(message, "ask an admin of the namespace or an operator for access"))
    }

    /// Passes for a role that permits the operation. For `NAMESPACE/NAME`, it also passes for the namespace's admins.
    pub fn authorize_team(&self, name: &str, operation: Operation) -> Result<(), Error> {
        match domain::role::team_name(name) {
            Some((namespace, _)) => self.authorize_namespace(namespace, operation),
            None => self.authorize(operation),
        }
    }

    /// True if the caller is the user who owns this robot.
    pub(crate) fn owns(&self, robot: &str) -> bool {
        self.viewer.is_user() && self.access().owner_of(robot) == self.viewer.name()
    }

    pub(crate) fn access(&self) -> &AccessControl {
        self.viewer.access()
    }

    /// Parses the name of a repository that exists, and that the caller may see.
    pub fn existing_repository(&self, name: &str) -> Result<RepositoryName, Error> {
        let name = self.visible_repository(name)?;
        if self.view.repository(&name)?.is_some() { Ok(name) } else { Err(Error::unknown_repository(name)) }
    }

    /// The user that owns a robot named `USER+NAME`.
    pub fn owner_of<'a>(&self, name: &'a str) -> Option<&'a str> {
        self.access().owner_of(name)
    }

    /// The namespace of a team robot or team group.
    pub fn namespace_of<'a>(&self, name: &'a str) -> Option<&'a str> {
        self.access().namespace_of(name)
    }

    /// The prefixes under which grants let the caller pull.
    pub fn readable_prefixes(&self) -> BTreeSet<String> {
        self.access().readable_prefixes(self.viewer.name())
    }

    /// True if everything under the prefix is readable without a login.
    pub fn is_public(&self, prefix: &str) -> bool {
        self.access().is_public(prefix)
    }

    /// Parses the name of a repository that the caller may see. It need not exist.
    pub fn visible_repository(&self, name: &str) -> Result<RepositoryName, Error> {
        let name = crate::parse::parse_repository(name)?;
        if self.visibility.includes(&name) { Ok(name) } else { Err(Error::unknown_repository(name)) }
    }

    pub(crate) fn visible_trash_bytes(&self, prefix: &str) -> Result<u64, Error> {
        Ok(self.visibility.trash_usage_under(&self.view, prefix)?.iter().map(|(_, usage)| usage.bytes).sum())
    }

    /// Runs a scan off the async threads.
    pub async fn blocking<T: Send + 'static>(
        &self,
        scan: impl FnOnce(&Context) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let context = self.clone();
        runtime::spawn_blocking(move || scan(&context)).await?
    }
}
