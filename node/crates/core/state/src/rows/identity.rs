//! Single sign-on issuers, their users and logins, sessions that have ended, and the logins of robots.

use domain::Revision;

/// The secret that a renewal with an overlap has replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreviousSecret {
    /// The secret's hash.
    pub credential: String,
    pub generation: Revision,
    /// In cluster time.
    pub until_ms: u64,
}

/// When a robot last logged in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RobotUses {
    /// Earlier generations belong to a deleted robot of the same name.
    pub(crate) created: Revision,
    /// The two newest generations that were used, each with a Unix time.
    pub(crate) times: Vec<(Revision, u64)>,
}

impl RobotUses {
    /// Logins in one report. Part of format level 16.
    pub const BATCH_MAX: usize = 500;

    pub fn record(&mut self, generation: Revision, at_ms: u64) {
        self.times.extend((generation >= self.created).then_some((generation, at_ms)));
        self.times.sort_by_key(|time| std::cmp::Reverse(*time));
        self.times.dedup_by_key(|(generation, _)| *generation);
        self.times.truncate(2);
    }

    pub fn last_ms(&self) -> Option<u64> {
        self.times.iter().map(|(_, at_ms)| *at_ms).max()
    }

    pub fn last_ms_of(&self, secret: &PreviousSecret) -> Option<u64> {
        self.times.iter().find(|(generation, _)| *generation == secret.generation).map(|(_, at_ms)| *at_ms)
    }
}

/// What an issuer sent about a user who tried to log in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SsoAttempt {
    /// Unix time.
    pub at_ms: u64,
    pub subject: String,
    /// Empty if the login succeeded.
    pub refusal: String,
    /// Names and values, for display.
    pub claims: Vec<(String, String)>,
}

/// An OpenID Connect provider through which registry users log in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SsoIssuer {
    /// The `iss` claim of its ID tokens.
    pub url: String,
    /// The client and the claims to read. Opaque to `apply`.
    pub settings: String,
    /// The client secret, sealed with the cluster key. Empty for a public client.
    pub sealed_secret: Vec<u8>,
    /// Values of the groups claim, each with a group that it gives.
    pub group_mappings: Vec<(String, String)>,
    /// How long a user's robots work after the user's last login.
    pub robot_grace_ms: u64,
    /// Revision of the last change.
    pub changed: Revision,
}

/// Links a user to an account at an issuer. `url` and `subject` identify that account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SsoUser {
    /// The issuer's name.
    pub issuer: String,
    pub url: String,
    pub subject: String,
    /// The groups that the issuer gave at the last login or renewal.
    pub groups: Vec<String>,
    /// Unix time, for display. 0 before the first login.
    pub last_login_ms: u64,
    /// The cluster time at which the user's robots stop working.
    pub robots_until_ms: u64,
}

/// The sessions of one account that were ended before they expired. Session ids grow with time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndedSessions {
    /// All sessions up to this id have ended. This bounds the list without ever reviving a session.
    pub(crate) through: u64,
    /// Sorted.
    pub(crate) ids: Vec<u64>,
}

impl EndedSessions {
    /// Part of format level 11.
    const IDS_MAX: usize = 128;

    pub fn contains(&self, id: u64) -> bool {
        id <= self.through || self.ids.contains(&id)
    }

    /// Returns false if the session had already ended.
    pub fn insert(&mut self, id: u64) -> bool {
        if self.contains(id) {
            return false;
        }
        self.ids.insert(self.ids.partition_point(|other| *other < id), id);
        if self.ids.len() > Self::IDS_MAX {
            self.through = self.ids.remove(0);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_list_revives_no_session() {
        let mut ended = EndedSessions::default();
        let ids = || (1..1000).map(|number| number * 7 % 1000 * 2);
        ids().for_each(|id| _ = ended.insert(id));
        assert!(ids().all(|id| ended.contains(id)));
        assert_eq!((ended.ids.len(), ended.contains(1997)), (EndedSessions::IDS_MAX, false));
    }
}
