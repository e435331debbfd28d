//! Short-lived bearer tokens that carry a client's identity and scopes. Every node in the cluster can issue and verify
//! them.

use std::borrow::Borrow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use credentials::Signer;
use domain::{RepositoryName, Revision};
use parking_lot::Mutex;
use runtime::clock;
use serde::{Deserialize, Serialize};
use state::rows::Actions;

pub(crate) const LIFETIME: Duration = Duration::from_mins(15);
/// How long after its expiry a token can still continue an upload.
const UPLOAD_GRACE: Duration = Duration::from_hours(12);
/// Tolerated clock difference between regions.
const CLOCK_SKEW_MAX: Duration = Duration::from_mins(1);
/// Stands in a token in place of the actions, for a name that the client asked to pull but may not.
pub(crate) const MAPPED_ONLY: &str = "mapped";
/// These two limit [`TokenCache`] to a few megabytes. A token for one repository has about 150 bytes.
const CACHED_TOKENS_MAX: usize = 2048;
const CACHED_TOKEN_BYTES_MAX: usize = 512;

/// The claims of a bearer token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BearerToken {
    /// The client's name and secret generation. `None` for an anonymous client.
    #[serde(rename = "h", skip_serializing_if = "Option::is_none", default)]
    holder: Option<(String, u64)>,
    /// Unix time in seconds.
    #[serde(rename = "e")]
    expires: u64,
    /// The actions in scope, by repository.
    #[serde(rename = "a", default)]
    access: BTreeMap<String, String>,
    /// The holder replaces its token after a 403, but not after a 401.
    #[serde(rename = "f", skip_serializing_if = "std::ops::Not::not", default)]
    pub(crate) renews_on_forbidden: bool,
    /// A repository for which the holder asked for `push` in vain. It grants nothing.
    #[serde(rename = "p", skip_serializing_if = "Option::is_none", default)]
    pub(crate) denied_push: Option<String>,
}

impl BearerToken {
    /// The client's name and secret generation.
    pub(crate) fn holder(&self) -> Option<(&str, Revision)> {
        self.holder.as_ref().map(|(name, generation)| (name.as_str(), Revision(*generation)))
    }

    /// Whether the token's scope includes `actions` in the repository.
    pub(crate) fn covers(&self, repository: &RepositoryName, actions: Actions) -> bool {
        self.actions(repository.as_str()).includes(actions)
    }

    /// Whether the scope includes pulls from the cached repository to which `requested` was mapped. Mirror clients ask
    /// for tokens under the unmapped name.
    pub(crate) fn covers_mapped(&self, requested: &str) -> bool {
        self.access.get(requested).is_some_and(|scope| scope == MAPPED_ONLY || parse_actions(scope).pull)
    }

    /// The actions in scope for a repository.
    pub(crate) fn actions(&self, repository: &str) -> Actions {
        // Security control: bearer-token-repository
        let scope = self.access.get(repository).map(String::as_str).unwrap_or_default();
        parse_actions(scope)
    }

    /// Creates a token that is valid from now.
    pub(crate) fn new(holder: Option<(String, Revision)>, access: BTreeMap<String, String>) -> BearerToken {
        let holder = holder.map(|(name, generation)| (name, generation.0));
        BearerToken { holder, expires: now() + LIFETIME.as_secs(), access, ..BearerToken::default() }
    }

    pub(crate) fn sign(&self, signer: &Signer) -> String {
        signer.sign(&serde_json::to_vec(self).unwrap_or_default())
    }

    /// Checks the signature and expiry. Requests that continue an upload get a longer grace period.
    pub(crate) fn verify(signer: &Signer, text: &str, is_upload: bool) -> Option<BearerToken> {
        unless_expired(BearerToken::decode(signer, text)?, is_upload)
    }

    /// Checks only the signature, so the result must not authenticate a request.
    pub(crate) fn decode(signer: &Signer, text: &str) -> Option<BearerToken> {
        serde_json::from_slice(&signer.verify(text)?).ok()
    }
}

fn unless_expired<T: Borrow<BearerToken>>(token: T, is_upload: bool) -> Option<T> {
    let expires = Borrow::<BearerToken>::borrow(&token).expires;
    // Security control: upload-only-grace-period
    let grace = if is_upload { UPLOAD_GRACE } else { CLOCK_SKEW_MAX };
    // Security control: bearer-token-expiry
    (now() < expires.saturating_add(grace.as_secs())).then_some(token)
}

/// Remembers which tokens have a valid signature, because a client sends the same one with every request.
#[derive(Default)]
pub(crate) struct TokenCache(Mutex<Option<SignedTokens>>);

struct SignedTokens {
    signer: Signer,
    tokens: HashMap<Box<str>, Arc<BearerToken>>,
}

impl TokenCache {
    /// Gives the same result as [`BearerToken::verify`].
    pub(crate) fn verify(&self, signer: &Signer, text: &str, is_upload: bool) -> Option<Arc<BearerToken>> {
        if text.len() > CACHED_TOKEN_BYTES_MAX {
            return BearerToken::verify(signer, text, is_upload).map(Arc::new);
        }
        if let Some(token) = self.get(signer, text) {
            return unless_expired(token, is_upload);
        }
        let token = Arc::new(BearerToken::verify(signer, text, is_upload)?);
        self.insert(signer, text, token.clone());
        Some(token)
    }

    fn get(&self, signer: &Signer, text: &str) -> Option<Arc<BearerToken>> {
        let cache = self.0.lock();
        cache.as_ref().filter(|signed| signed.signer.has_same_key(signer))?.tokens.get(text).cloned()
    }

    fn insert(&self, signer: &Signer, text: &str, token: Arc<BearerToken>) {
        let mut cache = self.0.lock();
        // A full cache is emptied. Tokens that are in use return with their next request.
        cache.take_if(|signed| !signed.signer.has_same_key(signer) || signed.tokens.len() >= CACHED_TOKENS_MAX);
        let signed = cache.get_or_insert_with(|| SignedTokens { signer: signer.clone(), tokens: HashMap::new() });
        signed.tokens.insert(text.into(), token);
    }
}

pub(crate) fn format_actions(actions: Actions) -> String {
    actions.names().collect::<Vec<_>>().join(",")
}

/// Parses a list such as `pull,push` or `*`, ignoring unknown actions.
pub(crate) fn parse_actions(text: &str) -> Actions {
    let has = |name| text.split(',').any(|action| action == name || action == "*");
    Actions { pull: has("pull"), push: has("push"), delete: has("delete"), ..Actions::NONE }
}

fn now() -> u64 {
    clock::wall_ms() / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_enforces_scope_expiry_and_signature() {
        let signer = Signer::new(b"secret", "token");
        let access = BTreeMap::from([("team/app".to_owned(), "pull,push".to_owned())]);
        let text = BearerToken::new(Some(("ada".to_owned(), Revision(7))), access.clone()).sign(&signer);
        let token = BearerToken::verify(&signer, &text, false).expect("valid token");
        assert_eq!(token.holder(), Some(("ada", Revision(7))));
        assert_eq!(flags(token.actions("team/app")), (true, true, false));
        assert_eq!(flags(token.actions("team")), (false, false, false));
        let is_valid = |seconds: u64, is_upload| {
            let token = BearerToken { expires: now() - seconds, access: access.clone(), ..BearerToken::default() };
            BearerToken::verify(&signer, &token.sign(&signer), is_upload).is_some()
        };
        assert!(is_valid(30, false), "clock skew is tolerated");
        assert!(!is_valid(90, false));
        assert!(is_valid(3600, true), "an upload can continue");
        assert!(!is_valid(13 * 3600, true));
        // Reject a token signed with another key, and tokens without a valid expiry.
        let other = Signer::new(b"secret of before", "token");
        assert!(BearerToken::verify(&signer, &other.sign(b"{\"e\":99999999999}"), false).is_none());
        for payload in ["{}", "{\"e\":\"99999999999\"}", "{\"e\":-1}", "[]"] {
            assert!(BearerToken::verify(&signer, &signer.sign(payload.as_bytes()), false).is_none(), "{payload}");
        }
    }

    #[test]
    fn cached_token_still_expires() {
        let cache = TokenCache::default();
        let signer = Signer::new(b"secret", "token");
        let text = BearerToken { expires: now() - 3600, ..BearerToken::default() }.sign(&signer);
        assert!(cache.verify(&signer, &text, true).is_some(), "an upload can continue");
        assert!(cache.verify(&signer, &text, false).is_none());
    }

    #[test]
    fn cached_token_is_rejected_after_key_rotation() {
        let cache = TokenCache::default();
        let signer = Signer::new(b"secret", "token");
        let text = BearerToken::new(None, BTreeMap::new()).sign(&signer);
        assert!(cache.verify(&signer, &text, false).is_some());
        assert!(cache.verify(&Signer::new(b"rotated", "token"), &text, false).is_none());
    }

    fn flags(actions: Actions) -> (bool, bool, bool) {
        (actions.pull, actions.push, actions.delete)
    }
}
