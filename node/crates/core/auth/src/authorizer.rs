//! Authentication and authorization of registry requests. Both run before any lookup, so a response does not reveal
//! whether a forbidden resource exists.
//!
//! A token only limits access and never grants it: each request is also checked against the current grants. A request
//! that local state denies is rechecked after a linearizable read, because another region may just have granted the
//! permission.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use credentials::Signer;
use domain::{Digest, RepositoryName, fair_share};
use registry::{Handle, ReadFault};
use state::access::AccessControl;
use state::rows::Actions;

use crate::authenticator::Authenticator;
use crate::bearer::format_actions;
use crate::caller::Caller;
use crate::client::Client;
use crate::denial::describe_denial;
use crate::error::Error;
use crate::oidc::OidcVerifier;
use crate::passwords::PasswordVerifier;
use crate::rate_limit::RateLimiter;

/// Docker repeats an upload whose error has exactly distribution's default message, "authentication required".
const LOGIN_REQUIRED: &str = "authentication required: run docker login";

/// How long a request waits for a joining node to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Single sign-on requests per address and minute. A login takes two or three, and an office may share an address.
const SSO_STEPS_MAX: u32 = 600;

pub const PULL: Actions = Actions::PULL;
/// Push includes pull, because clients check which blobs already exist.
pub const PUSH: Actions = Actions { pull: true, ..Actions::PUSH };
pub const DELETE: Actions = Actions::DELETE;

/// Authenticates clients and checks their permissions. It holds the rate limits, so a node's APIs must share one.
pub struct Authorizer {
    pub(crate) registry: Handle,
    /// Signs upload ids.
    upload_signer: Signer,
    pub(crate) authenticator: Authenticator,
    /// Checks passwords on the host aliases of upstreams, with limits of its own.
    pub(crate) alias_passwords: Arc<PasswordVerifier>,
    /// Checks the current password before a change. Its limits are apart from those of logins, and equal to them.
    pub(crate) current_passwords: Arc<PasswordVerifier>,
    /// Limits how often each user may change permissions.
    pub(crate) change_limiter: RateLimiter,
    pub(crate) sso_limiter: RateLimiter<fair_share::Client>,
    /// How long local permissions are trusted without quorum.
    stale_max: Option<Duration>,
}

/// The access that a request requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredAccess {
    /// Only valid credentials, for the `/v2/` version check.
    Login,
    /// Listing the repositories that the client may pull from.
    Listing,
    /// These actions in one repository.
    Repository(Actions),
}

/// The operation to authorize.
#[derive(Debug)]
pub struct AccessRequest<'a> {
    pub required: RequiredAccess,
    /// If this is `None`, no repository permission is checked, so the request must not access one.
    pub name: Option<&'a RepositoryName>,
    /// The name in the request's path, if it was mapped to the cached repository `name`.
    pub requested_name: Option<&'a str>,
    /// The client's address, for grants to a network.
    pub address: Option<IpAddr>,
    /// The source repository of a cross-repository blob mount.
    pub mount_source: Option<RepositoryName>,
    /// An upload accepts a recently expired token, because a client cannot refresh it in the middle of a body.
    pub continues_upload: bool,
}

impl Authorizer {
    pub fn new(registry: &Handle, issuers: Arc<OidcVerifier>, stale_max: Option<Duration>) -> Authorizer {
        Authorizer {
            registry: registry.clone(),
            upload_signer: registry.signer("upload"),
            authenticator: Authenticator::new(registry.clone(), issuers),
            alias_passwords: Arc::default(),
            current_passwords: Arc::default(),
            change_limiter: RateLimiter::for_changes(),
            sso_limiter: RateLimiter::new(SSO_STEPS_MAX),
            stale_max,
        }
    }

    /// Authenticates and authorizes a request. Returns the client and the permissions used.
    #[boxed]
    pub async fn authorize(
        &self,
        caller: &Caller<'_>,
        request: &AccessRequest<'_>,
    ) -> Result<(Client, Arc<AccessControl>), Error> {
        let access = self.local_permissions().await?;
        if !access.is_login_required {
            return Ok((Client::Unrestricted, access));
        }
        match self.authorize_with(&access, caller, request).await {
            Ok(client) => Ok((client, access)),
            // Every login starts with an anonymous request, so do not spend a linearizable read on it. The client is
            // checked again when it returns with credentials.
            Err(denied) if !caller.has_credentials() => Err(denied),
            Err(denied) => match self.registry.access_linearizable().await {
                // Recheck only if the permissions have changed.
                Some(newer) if !Arc::ptr_eq(&newer, &access) => {
                    Ok((self.authorize_with(&newer, caller, request).await?, newer))
                }
                _ => Err(denied),
            },
        }
    }

    /// The local permissions. Fails if they are too stale to use.
    pub(crate) async fn local_permissions(&self) -> Result<Arc<AccessControl>, Error> {
        if !self.registry.wait_until_caught_up(CATCH_UP_TIMEOUT).await {
            return Err(Error::Unavailable(if self.registry.is_plain_region() {
                "this region is still joining and cannot authorize requests yet; use another region"
            } else {
                "this node is still joining and cannot authorize requests yet; use another node"
            }));
        }
        if self.registry.metadata().reads.is_catching_up() && !self.registry.finish_catching_up().await {
            return Err(Error::Unavailable(if self.registry.is_plain_region() {
                "this region is still catching up with the cluster; retry, or use another region"
            } else {
                "this node is still catching up with the cluster; retry, or use another node"
            }));
        }
        let access = self.registry.access()?;
        if access.is_login_required
            && let Some(stale_max) = self.stale_max
            // Security control: stale-permissions-limit
            && !self.registry.had_quorum_within(stale_max).await
        {
            return Err(Error::Unavailable(if self.registry.is_plain_region() {
                "this region has been without quorum for too long to authorize requests; use another region"
            } else {
                "this node has been without quorum for too long to authorize requests; use another node"
            }));
        }
        Ok(access)
    }

    /// Rechecks a read against the current permissions, because its response may come from a newer state than the
    /// `permissions` that authorized it. `name` is `None` for the catalog.
    pub fn is_still_allowed(
        &self,
        client: &Client,
        name: Option<&RepositoryName>,
        permissions: &Arc<AccessControl>,
    ) -> Result<bool, ReadFault> {
        let access = self.registry.access()?;
        Ok(Arc::ptr_eq(&access, permissions) || client.is_still_allowed(&access, name, PULL))
    }

    async fn authorize_with(
        &self,
        access: &AccessControl,
        caller: &Caller<'_>,
        request: &AccessRequest<'_>,
    ) -> Result<Client, Error> {
        if !access.is_login_required {
            return Ok(Client::Unrestricted);
        }
        let AccessRequest { required, name, continues_upload, .. } = *request;
        let scope = || match (required, name) {
            (RequiredAccess::Repository(actions), Some(name)) => {
                format!("repository:{name}:{}", format_actions(actions))
            }
            (RequiredAccess::Listing, _) => "registry:catalog:*".to_owned(),
            _ => String::new(),
        };
        let Some(client) = self.authenticator.authenticate(access, caller, continues_upload).await? else {
            let message = "the credentials are invalid or expired".to_owned();
            return Err(Error::InvalidCredentials { scope: scope(), message });
        };
        caller.record_for_access_log(&client);
        let (actions, name) = match (required, name) {
            // Challenge anonymous clients here, so that those with credentials log in.
            (RequiredAccess::Login | RequiredAccess::Listing, _) if !caller.has_credentials() => {
                return Err(Error::LoginRequired { scope: scope(), message: LOGIN_REQUIRED });
            }
            (RequiredAccess::Listing, _) if client.token().is_some_and(|token| !token.actions("").pull) => {
                return Err(Error::InsufficientScope { scope: scope() });
            }
            (RequiredAccess::Login | RequiredAccess::Listing, _) | (RequiredAccess::Repository(_), None) => {
                return Ok(client);
            }
            (RequiredAccess::Repository(actions), Some(name)) => (actions, name),
        };
        let is_granted = client.is_allowed(access, name, actions);
        let by_network = request.address.filter(|_| !is_granted).map(Client::Network);
        if let Some(client) = by_network.filter(|client| client.is_allowed(access, name, actions)) {
            return Ok(client);
        }
        // Security control: bearer-token-scope
        let token_covers =
            |name: &RepositoryName, actions: Actions| client.token().is_none_or(|token| token.covers(name, actions));
        // Ask for a wider scope only if the client may read the source. Other clients upload as if the blob did not
        // exist.
        let source = request.mount_source.as_ref();
        let source = source.filter(|from| access.permissions(client.name(), from).actions.includes(PULL));
        let is_in_scope = token_covers(name, actions) && source.is_none_or(|from| token_covers(from, PULL));
        let mapped = request.requested_name.filter(|_| actions == PULL).zip(client.token());
        match (is_granted, client.name()) {
            (true, _) if is_in_scope || mapped.is_some_and(|(requested, token)| token.covers_mapped(requested)) => {
                Ok(client)
            }
            (true, _) => {
                Err(Error::InsufficientScope { scope: source.map_or_else(scope, |from| mount_scope(name, from)) })
            }
            (false, None) => Err(Error::LoginRequired { scope: scope(), message: LOGIN_REQUIRED }),
            (false, account) => Err(Error::Denied(describe_denial(access, account, name, actions).to_string())),
        }
    }

    /// Signs an upload id for this client, so that no other client can continue the upload.
    pub fn sign_upload_id(&self, client: &Client, id: &str) -> String {
        match client {
            Client::Unrestricted => id.to_owned(),
            Client::Anonymous(_) | Client::Network(_) => format!("{id}.{}", self.upload_signer.tag(&[id])),
            // The generation locks out a later account with the same name.
            Client::Authenticated { name, generation, .. } => {
                format!("{id}.{}", self.upload_signer.tag(&[id, name, &generation.to_string()]))
            }
        }
    }

    /// Verifies that an upload id was signed for this client, and strips the signature.
    pub fn verify_upload_id<'a>(&self, client: &Client, text: &'a str) -> Option<&'a str> {
        if client.is_unrestricted() {
            return Some(text);
        }
        // Security control: upload-ownership
        let verified = text.rsplit_once('.').filter(|(id, _)| self.sign_upload_id(client, id) == text);
        verified.map(|(id, _)| id)
    }

    /// Whether this client may read a repository, for listings and mounts.
    pub fn may_pull(&self, client: &Client, name: &RepositoryName) -> Result<bool, ReadFault> {
        if client.is_unrestricted() {
            return Ok(true);
        }
        Ok(self.registry.access()?.permissions(client.name(), name).actions.pull)
    }

    /// Finds a repository from which this client may mount a blob into `to`. `Some(None)` allows any repository, and
    /// `None` means that there is none. Fails if the token lacks pull scope for the source.
    #[boxed]
    pub async fn find_mount_source(
        &self,
        client: &Client,
        to: &RepositoryName,
        digest: Digest,
    ) -> Result<Option<Option<RepositoryName>>, Error> {
        let token = client.token();
        let prefixes = match self.readable_prefixes(client)? {
            None if token.is_none() => return Ok(Some(None)),
            prefixes => prefixes.unwrap_or_else(|| [String::new()].into()),
        };
        let Some(from) = self.registry.uploads().find_mount_source(digest, &prefixes).await? else { return Ok(None) };
        if token.is_some_and(|token| !token.actions(from.as_str()).pull) {
            return Err(Error::InsufficientScope { scope: mount_scope(to, &from) });
        }
        Ok(Some(Some(from)))
    }

    /// Like [`Authorizer::readable_prefixes`], with the grants to the networks of `address`.
    pub fn listable_prefixes(
        &self,
        client: &Client,
        address: Option<IpAddr>,
    ) -> Result<Option<BTreeSet<String>>, ReadFault> {
        let Some(mut prefixes) = self.readable_prefixes(client)? else { return Ok(None) };
        if let Some(address) = address {
            prefixes.extend(self.registry.access()?.network_prefixes(address));
        }
        Ok((!prefixes.contains("")).then_some(prefixes))
    }

    /// The prefixes under which this client may read. `None` means all repositories.
    pub fn readable_prefixes(&self, client: &Client) -> Result<Option<BTreeSet<String>>, ReadFault> {
        if client.is_unrestricted() {
            return Ok(None);
        }
        let prefixes = self.registry.access()?.readable_prefixes(client.name());
        // Security control: catalog-filter
        Ok((!prefixes.contains("")).then_some(prefixes))
    }
}

fn mount_scope(to: &RepositoryName, from: &RepositoryName) -> String {
    format!("repository:{to}:pull,push repository:{from}:pull")
}
