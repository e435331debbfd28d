//! Reads certificates, operators, tokens and registry access control.

use domain::{InvitationId, KeyId, Revision};

use super::{Error, View};
use crate::access::AccessControl;
use crate::rows::{self, TokenPurpose};
use crate::table::access::SealedSecret;
use crate::table::access_control::ReadAccess as _;
use crate::table::auth::{ExposureRow, OidcBindingRow, OperatorRow, SessionRow, TokenRow};
use crate::table::identity::{RobotLifetime, SsoAttempts, named};
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

fn operator((key, OperatorRow { name, role, at_ms, actor }): (KeyId, OperatorRow)) -> rows::Operator {
    rows::Operator { key, name, role, at_ms, actor, until_ms: None }
}

fn oidc_binding(name: String, row: OidcBindingRow) -> rows::OidcBinding {
    let OidcBindingRow { role, oidc_config, secret_hash, since, at_ms, actor } = row;
    rows::OidcBinding { name, role, oidc_config, secret_hash, since, at_ms, actor }
}

impl View {
    /// Returns the TLS certificate that all regions serve.
    pub fn certificate(&self) -> Result<Option<rows::Certificate>, Error> {
        Ok(self.rows.row(&space::root(Space::Certificate))?)
    }

    /// Returns the cluster CA, or `None` in a cluster without mTLS.
    pub fn ca(&self) -> Result<Option<rows::CaRow>, Error> {
        Ok(self.rows.row(&space::root(Space::Ca))?)
    }

    /// Returns the revision at which the cluster's secrets were exposed, if they still need rotation.
    pub fn secrets_exposed_since(&self) -> Result<Option<Revision>, Error> {
        let row: Option<ExposureRow> = self.rows.row(&space::root(Space::SecretsExposed))?;
        Ok(row.map(|ExposureRow(revision)| revision))
    }

    /// True if the pending rotation may keep the tokens of clients valid.
    pub fn is_exposure_planned(&self) -> Result<bool, Error> {
        Ok(self.rows.contains_key(&space::root(Space::PlannedExposure))?)
    }

    /// Returns all operator keys, including OIDC sessions, which may have expired.
    pub fn operators(&self) -> Result<Vec<rows::Operator>, Error> {
        let mut operators: Vec<_> = self.rows.all(Space::Operators)?.into_iter().map(operator).collect();
        let bound = self.oidc_bindings()?;
        for (key, SessionRow { name, at_ms, until_ms }) in self.rows.all(Space::Sessions)? {
            if let Some(bound) = bound.iter().find(|bound| bound.name == name) {
                let (role, actor) = (bound.role, bound.actor.clone());
                operators.push(rows::Operator { key, name, role, at_ms, actor, until_ms: Some(until_ms) });
            }
        }
        Ok(operators)
    }

    /// Returns the operator that a key belongs to.
    pub fn operator(&self, key: KeyId) -> Result<Option<rows::Operator>, Error> {
        Ok(self.operators()?.into_iter().find(|operator| operator.key == key))
    }

    pub fn oidc_bindings(&self) -> Result<Vec<rows::OidcBinding>, Error> {
        Ok(self.rows.all(Space::OidcBindings)?.into_iter().map(|(name, row)| oidc_binding(name, row)).collect())
    }

    pub fn oidc_binding(&self, name: &str) -> Result<Option<rows::OidcBinding>, Error> {
        Ok(self.rows.row(&space::oidc_binding(name))?.map(|row| oidc_binding(name.to_owned(), row)))
    }

    pub fn sso_issuers(&self) -> Result<Vec<(String, rows::SsoIssuer)>, Error> {
        Ok(self.rows.all(Space::SsoIssuers)?)
    }

    /// Newest first.
    pub fn sso_attempts(&self, issuer: &str) -> Result<Vec<rows::SsoAttempt>, Error> {
        Ok(self.rows.row::<SsoAttempts>(&named(Space::SsoAttempts, issuer))?.unwrap_or_default().0)
    }

    /// True if a robot has lost the secret with this hash.
    pub fn is_secret_retired(&self, credential: &str) -> Result<bool, Error> {
        Ok(self.rows.contains_key(&named(Space::RetiredSecrets, credential))?)
    }

    /// The lifetime that a robot was last given. `None` if that was below format level 21.
    pub fn robot_lifetime_ms(&self, name: &str) -> Result<Option<u64>, Error> {
        Ok(self.rows.row(&named(Space::RobotLifetimes, name))?.map(|RobotLifetime(ms)| ms))
    }

    /// True if a robot is disabled by its user or its team, who may then enable it again.
    pub fn is_self_disabled(&self, name: &str) -> Result<bool, Error> {
        Ok(self.rows.contains_key(&named(Space::SelfDisabledRobots, name))?)
    }

    pub fn robot_uses(&self, name: &str) -> Result<rows::RobotUses, Error> {
        Ok(self.rows.row(&named(Space::RobotUses, name))?.unwrap_or_default())
    }

    /// All principals, grants and rate limits. Only the first call on a database reads them.
    pub fn access(&self) -> Result<AccessControl, Error> {
        let access = AccessControl::clone(&*self.rows.access()?);
        access.set_now_ms(self.cluster_time_ms()?);
        Ok(access)
    }

    /// Returns the sealed key that signs client tokens. `None` after a forced removal, until the key has been rotated.
    pub fn signing_key(&self) -> Result<Option<Vec<u8>>, Error> {
        let row: Option<SealedSecret> = self.rows.row(&space::root(Space::SigningKey))?;
        Ok(row.map(|SealedSecret(sealed)| sealed))
    }

    /// Returns a token's purpose, or `None` if the token is unknown or expired.
    pub fn token_purpose(&self, id: InvitationId) -> Result<Option<TokenPurpose>, Error> {
        let row: Option<TokenRow> = self.rows.row(&space::token(id))?;
        let now_ms = self.cluster_time_ms()?;
        Ok(row.filter(|row| now_ms < row.expires_ms).map(|row| row.purpose))
    }

    /// Returns all join and enrollment tokens, which may include expired ones.
    pub fn tokens(&self) -> Result<Vec<rows::AdmissionToken>, Error> {
        let mut tokens = Vec::new();
        for (KeyId(id), TokenRow { purpose, expires_ms, actor }) in self.rows.all(Space::Tokens)? {
            tokens.push(rows::AdmissionToken { id: InvitationId(id), purpose, expires_ms, actor });
        }
        Ok(tokens)
    }
}
