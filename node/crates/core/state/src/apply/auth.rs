//! Manages the cluster CA, operators, join and enrollment tokens, OIDC bindings and the registry's TLS certificate.

use domain::role::is_operator_name;
use domain::{InvitationId, KeyId, MemberId, NodeId, RegionName, Revision, Role};

use super::{ApplyContext, ApplyError, ApplyResult, check_lifetime, check_limit, require};
use crate::codec::Row;
use crate::command::AuthChange;
use crate::level::CONTINUITY_LEVEL;
use crate::outcome::{GroupingRefusal, InvalidCommand, LimitKind, Outcome};
use crate::rows::{CaRow, Certificate, TokenPurpose};
use crate::table::Error;
use crate::table::access::SealedSecret;
use crate::table::auth::{ExposureRow, OidcBindingRow, OperatorRow, SessionRow, TokenRow};
use crate::table::cluster::Marker;
use crate::table::read::{ReadState, decode};
use crate::table::space::{self, Space};

impl ApplyContext<'_> {
    pub(super) fn change_auth(&mut self, change: &AuthChange) -> ApplyResult {
        match change {
            AuthChange::SetCa { certificate, sealed_key, node, key } => {
                let mut row = self.require_node(*node)?;
                row.certificate = key.as_bytes().to_vec();
                self.state.put(space::node(*node), &row)?;
                let row = CaRow { certificate: certificate.to_vec(), sealed_key: sealed_key.to_vec() };
                self.state.put(space::root(Space::Ca), &row)?;
                // A new CA comes with a new cluster key, which cannot unseal the old signing key.
                self.state.delete(space::root(Space::SigningKey))?;
                self.state.delete(space::root(Space::SecretsExposed))?;
            }
            AuthChange::RotateCa { certificate, sealed_key, exposed_since } => {
                let row = CaRow { certificate: certificate.to_vec(), sealed_key: sealed_key.to_vec() };
                self.rotate_ca(&row, *exposed_since)?;
            }
            AuthChange::RotateSecrets => self.mark_secrets_exposed()?,
            AuthChange::CreateToken { token, purpose, ttl_ms } => self.create_token(*token, purpose, *ttl_ms)?,
            AuthChange::RevokeToken { token } => {
                let key = space::token(*token);
                require(self.state.contains_key(&key)?, InvalidCommand::UnknownToken)?;
                self.state.delete(key)?;
            }
            AuthChange::AddOperator { key, name, role } => self.add_operator(*key, name, *role)?,
            AuthChange::Enroll { token, key } => {
                let TokenPurpose::Enroll { name, role } = self.validate_token(*token)? else {
                    return Err(InvalidCommand::TokenScopeMismatch.into());
                };
                self.add_operator(*key, &name, role)?;
                // Security control: enrollment-token-single-use
                self.state.delete(space::token(*token))?;
            }
            AuthChange::BindOidc { name, role, oidc_config, secret_hash } => {
                self.bind_oidc(name, *role, oidc_config, *secret_hash)?
            }
            AuthChange::LogIn { name, binding_revision, key, ttl_ms } => {
                self.log_in(name, *binding_revision, *key, *ttl_ms)?
            }
            AuthChange::RemoveOperator { name } => self.remove_operator(name)?,
            AuthChange::RequireLogin(on) => self.state.set(space::root(Space::LoginRequired), on.then_some(&Marker))?,
            AuthChange::SetSigningKey(key) => {
                self.state.put(space::root(Space::SigningKey), &SealedSecret(key.to_vec()))?
            }
            AuthChange::SetPrincipal(set) => return self.set_principal(set),
            AuthChange::RehashPassword { name, before, after } => self.rehash_password(name, before, after)?,
            AuthChange::RemovePrincipal { name } => return self.remove_principal(name),
            AuthChange::Grant { prefix, grantee, grant } => return self.set_grant(prefix, grantee, grant.as_ref()),
            AuthChange::SetAuditRetention(retention) => return self.set_audit_retention(*retention),
            AuthChange::FailedLogins(failures) => {
                check_limit(LimitKind::FailedLogins, failures.len(), self.rules.failed_logins_max)?
            }
            AuthChange::Identity(change) => self.change_identity(change)?,
            AuthChange::AuditOnly { .. } => {}
        }
        Ok(Outcome::Done)
    }

    pub(super) fn set_certificate(&mut self, row: &Certificate) -> ApplyResult {
        let key = space::root(Space::Certificate);
        if self.state.row::<Certificate>(&key)?.unwrap_or_default().changed != row.changed {
            return Err(InvalidCommand::CertificateConflict.into());
        }
        let bytes = row.chain.len() + row.sealed.len() + row.directory.len() + row.failure.len();
        check_limit(LimitKind::CertificateBytes, bytes, self.rules.certificate_bytes_max)?;
        self.state.put(key, &Certificate { changed: self.index, ..row.clone() })?;
        Ok(Outcome::Done)
    }

    /// Records that the cluster's secrets may be known outside the cluster, so that the leader rotates them.
    pub(super) fn mark_secrets_exposed(&mut self) -> Result<(), Error> {
        if self.state.contains_key(&space::root(Space::Ca))? {
            self.state.put(space::root(Space::SecretsExposed), &ExposureRow(self.index))?;
        }
        self.state.delete(space::root(Space::PlannedExposure))
    }

    /// Evicts a member at the end of its decommission. The secrets are rotated as after any removal, but clients keep
    /// their tokens, unless another exposure is pending.
    pub(super) fn evict_trusted_member(&mut self, member: MemberId) -> Result<(), Error> {
        let is_trusted = self.meta.format_level >= CONTINUITY_LEVEL
            && (self.state.contains_key(&space::root(Space::PlannedExposure))?
                || !self.state.contains_key(&space::root(Space::SecretsExposed))?);
        let key: Option<SealedSecret> = self.state.row(&space::root(Space::SigningKey))?;
        self.evict_member(member)?;
        if let Some(key) = key.filter(|_| is_trusted) {
            self.state.put(space::root(Space::SigningKey), &key)?;
            self.state.put(space::root(Space::PlannedExposure), &Marker)?;
        }
        Ok(())
    }

    /// Rotates the CA in response to the exposure at `exposed_since`. A later exposure may include the new secrets, so
    /// its marker stays.
    fn rotate_ca(&mut self, row: &CaRow, exposed_since: Revision) -> Result<(), Error> {
        let key = space::root(Space::Ca);
        if !self.state.contains_key(&key)? {
            // This cluster does not use mTLS.
            return Ok(());
        }
        self.state.put(key, row)?;
        let mark = space::root(Space::SecretsExposed);
        // Security control: exposure-during-rotation
        if self.state.row(&mark)? == Some(ExposureRow(exposed_since)) {
            self.state.delete(mark)?;
            self.state.delete(space::root(Space::PlannedExposure))?;
        }
        // Outstanding tokens pin the old CA, so their holders could not verify any node.
        self.state.delete_prefix(&space::root(Space::Tokens), usize::MAX)?;
        Ok(())
    }

    /// Returns the rows of a key space with their raw keys.
    fn keyed_rows<R: Row>(&self, space: Space) -> Result<Vec<(Vec<u8>, R)>, Error> {
        let rows = self.state.entries_with_prefix(&space::root(space), None, usize::MAX)?;
        rows.into_iter().map(|(key, value)| decode(&key, &value).map(|row| (key, row))).collect()
    }

    fn add_operator(&mut self, key: KeyId, name: &str, role: Role) -> Result<(), ApplyError> {
        require(is_operator_name(name), InvalidCommand::OperatorName)?;
        let existing = self.keyed_rows::<OperatorRow>(Space::Operators)?.len();
        check_limit(LimitKind::Operators, existing + 1, self.rules.operators_max)?;
        let (at_ms, actor) = (self.proposal.wall_ms, self.proposal.actor.clone());
        self.state.put(space::operator(key), &OperatorRow { name: name.to_owned(), role, at_ms, actor })?;
        Ok(())
    }

    fn remove_operator(&mut self, name: &str) -> Result<(), ApplyError> {
        let mut keys = self.keyed_rows::<OperatorRow>(Space::Operators)?;
        keys.retain(|(_, row)| row.name == name);
        let binding_key = space::oidc_binding(name);
        let has_binding = self.state.contains_key(&binding_key)?;
        require(!keys.is_empty() || has_binding, InvalidCommand::UnknownOperator)?;
        for (key, _) in keys {
            self.state.delete(key)?;
        }
        if has_binding {
            self.state.delete(binding_key)?;
            self.end_sessions(name)?;
        }
        // Revoke tokens issued to or by the operator, who could otherwise use them to regain access.
        for (key, row) in self.keyed_rows::<TokenRow>(Space::Tokens)? {
            let is_recipient =
                matches!(&row.purpose, TokenPurpose::Enroll { name: recipient, .. } if recipient == name);
            if is_recipient || row.actor == *name {
                self.state.delete(key)?;
            }
        }
        Ok(())
    }

    /// Binds an OIDC identity to an operator role, and ends the operator's existing sessions.
    fn bind_oidc(
        &mut self,
        name: &str,
        role: Role,
        oidc_config: &str,
        secret_hash: InvitationId,
    ) -> Result<(), ApplyError> {
        require(is_operator_name(name), InvalidCommand::OperatorName)?;
        let key = space::oidc_binding(name);
        if !self.state.contains_key(&key)? {
            let others = self.state.entries_with_prefix(&space::root(Space::OidcBindings), None, usize::MAX)?.len();
            check_limit(LimitKind::Operators, others + 1, self.rules.operators_max)?;
        }
        let (since, at_ms, actor) = (self.index, self.proposal.wall_ms, self.proposal.actor.clone());
        let row = OidcBindingRow { role, oidc_config: oidc_config.to_owned(), secret_hash, since, at_ms, actor };
        self.state.put(key, &row)?;
        // Security control: oidc-rebinding-ends-sessions
        self.end_sessions(name)
    }

    /// Starts a session for `key`. Deletes expired sessions, and the operator's earliest-expiring ones above the limit.
    fn log_in(&mut self, name: &str, binding_revision: Revision, key: KeyId, ttl_ms: u64) -> Result<(), ApplyError> {
        let row: Option<OidcBindingRow> = self.state.row(&space::oidc_binding(name))?;
        // Security control: oidc-binding-revision
        if row.is_none_or(|row| row.since != binding_revision) {
            return Err(InvalidCommand::UnknownOperator.into());
        }
        check_lifetime(ttl_ms, self.rules.session_ms_max)?;
        let (now_ms, session_key) = (self.now_ms(), space::session(key));
        let mut others = Vec::new();
        let sessions = self.keyed_rows::<SessionRow>(Space::Sessions)?;
        for (key, row) in sessions.into_iter().filter(|(key, _)| *key != session_key) {
            if row.until_ms <= now_ms {
                self.state.delete(key)?;
            } else if row.name == name {
                others.push((row.until_ms, key));
            }
        }
        others.sort();
        let surplus = (others.len() + 1).saturating_sub(self.rules.sessions_per_operator_max);
        for (_, key) in others.into_iter().take(surplus) {
            self.state.delete(key)?;
        }
        let (at_ms, until_ms) = (self.proposal.wall_ms, now_ms.saturating_add(ttl_ms));
        self.state.put(session_key, &SessionRow { name: name.to_owned(), at_ms, until_ms })?;
        Ok(())
    }

    fn end_sessions(&mut self, name: &str) -> Result<(), ApplyError> {
        for (key, _) in self.keyed_rows::<SessionRow>(Space::Sessions)?.into_iter().filter(|(_, row)| row.name == name)
        {
            self.state.delete(key)?;
        }
        Ok(())
    }

    /// Creates a join or enrollment token, and deletes expired ones.
    fn create_token(&mut self, token: InvitationId, purpose: &TokenPurpose, ttl_ms: u64) -> Result<(), ApplyError> {
        check_lifetime(ttl_ms, self.rules.token_ttl_ms_max)?;
        if matches!(purpose, TokenPurpose::Enroll { name, .. } if !is_operator_name(name)) {
            return Err(InvalidCommand::OperatorName.into());
        }
        let allowed = self.rules.token_uses_max;
        if matches!(purpose, TokenPurpose::JoinMany { uses, .. } if !(1..=allowed).contains(uses)) {
            return Err(GroupingRefusal::TokenUses { allowed }.into());
        }
        let now_ms = self.now_ms();
        let (expired, live): (Vec<_>, Vec<_>) =
            self.keyed_rows::<TokenRow>(Space::Tokens)?.into_iter().partition(|(_, row)| row.expires_ms <= now_ms);
        check_limit(LimitKind::Tokens, live.len() + 1, self.rules.tokens_max)?;
        for (key, _) in expired {
            self.state.delete(key)?;
        }
        let (purpose, actor) = (purpose.clone(), self.proposal.actor.clone());
        self.state.put(space::token(token), &TokenRow { purpose, expires_ms: now_ms.saturating_add(ttl_ms), actor })?;
        Ok(())
    }

    /// Returns the token's purpose. Refuses an unknown or expired token.
    fn validate_token(&self, token: InvitationId) -> Result<TokenPurpose, ApplyError> {
        let row: Option<TokenRow> = self.state.row(&space::token(token))?;
        let row = row.ok_or(InvalidCommand::UnknownToken)?;
        // Security control: one-time-token-expiry
        if row.expires_ms <= self.now_ms() {
            return Err(InvalidCommand::TokenExpired.into());
        }
        Ok(row.purpose)
    }

    /// Requires a valid join token if the cluster has a CA. Replacing a node requires a token for that specific region.
    /// `retires_store` is set if the join would remove a node that has opened a store, even without asking for that.
    pub(super) fn check_join_token(
        &self,
        token: Option<InvitationId>,
        region: &RegionName,
        replaces: bool,
        retires_store: bool,
    ) -> Result<(), ApplyError> {
        if !self.state.contains_key(&space::root(Space::Ca))? {
            return Ok(());
        }
        match self.validate_token(token.ok_or(InvalidCommand::UnknownToken)?)? {
            // Security control: replacement-token-region
            TokenPurpose::Join(None) if !replaces => Ok(()),
            // Security control: join-token-region
            TokenPurpose::Join(Some(token_region)) if token_region == *region => Ok(()),
            TokenPurpose::JoinMany { region: own, .. } if own == *region && !replaces && !retires_store => Ok(()),
            TokenPurpose::Join(_) | TokenPurpose::JoinMany { .. } | TokenPurpose::Enroll { .. } => {
                Err(InvalidCommand::TokenScopeMismatch.into())
            }
        }
    }

    /// Counts one join, and deletes the token after its last.
    pub(super) fn use_join_token(&mut self, token: InvitationId) -> Result<(), Error> {
        let key = space::token(token);
        match self.state.row::<TokenRow>(&key)? {
            Some(TokenRow { purpose: TokenPurpose::JoinMany { region, uses }, expires_ms, actor }) if uses > 1 => {
                let purpose = TokenPurpose::JoinMany { region, uses: uses - 1 };
                self.state.put(key, &TokenRow { purpose, expires_ms, actor })
            }
            _ => self.state.delete(key),
        }
    }

    /// A resumed join must present its original key, so that another node cannot hijack it.
    pub(super) fn check_key(&self, node: NodeId, recorded: &[u8], presented: &[u8]) -> Result<(), ApplyError> {
        // Security control: join-bound-to-key
        if recorded.is_empty() || recorded == presented {
            Ok(())
        } else {
            Err(InvalidCommand::KeyMismatch { node }.into())
        }
    }
}
