//! Renews credentials. A valid one is renewed by a background process, so that no client waits for the network.
//!
//! Issuers may accept each refresh token only once, so one process at a time renews a login.

use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::failure::{Failure, Result};
use crate::registry::{ATTEMPTS_MAX, Error, POST_TIMEOUT, Registry};
use crate::store::{self, Credential, Login, Store, now_ms};
use crate::{files, regions};

const RETRY_DELAY_MS_MAX: u64 = 60_000;
/// A credential must still be valid when the client presents it.
const EXPIRY_MARGIN_MS_MAX: u64 = 5_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trigger {
    /// Half of the lifetime has passed.
    Aging,
    Expired,
    /// The user asked for it.
    Requested,
}

fn trigger_at(credential: &Credential, now_ms: u64) -> Option<Trigger> {
    let Credential { issued_at_ms, expires_at_ms, retry_at_ms, .. } = *credential;
    credential.refresh_token.as_ref()?;
    let lifetime_ms = expires_at_ms.saturating_sub(issued_at_ms);
    // Times that are too far in the future mean that the clock was set back.
    let is_waiting =
        |extra_ms: u64| (1..=2 * RETRY_DELAY_MS_MAX).contains(&(retry_at_ms + extra_ms).saturating_sub(now_ms));
    if now_ms + (lifetime_ms / 10).min(EXPIRY_MARGIN_MS_MAX) >= expires_at_ms {
        return (!is_waiting(0)).then_some(Trigger::Expired);
    }
    let is_fresh = (issued_at_ms..issued_at_ms + lifetime_ms / 2).contains(&now_ms);
    (!is_fresh && !is_waiting((lifetime_ms / 20).min(RETRY_DELAY_MS_MAX))).then_some(Trigger::Aging)
}

/// Returns the best credential that is available, which may have expired. Waits for a renewal only after expiry.
pub(crate) async fn current_credential(login: &Login) -> Result<Option<Credential>> {
    match login.credential.as_ref().and_then(|credential| trigger_at(credential, now_ms())) {
        None => {}
        Some(Trigger::Aging) => {
            let _retried_by_next_call = start_background_renewal(&login.origin.host);
        }
        Some(trigger) => {
            renew(login, trigger).await.unwrap_or_else(Failure::warn);
            return Ok(reload(login)?.and_then(|login| login.credential));
        }
    }
    Ok(login.credential.clone())
}

/// Explains why a credential has expired, if it has.
pub(crate) fn check_expiry(login: &Login, credential: &Credential) -> Result<()> {
    if now_ms() < credential.expires_at_ms {
        return Ok(());
    }
    let reason = credential.renewal_error.as_ref().map(|error| format!(" and could not be renewed ({error})"));
    let problem = format!("your login to {} has expired{}", login.origin.host, reason.unwrap_or_default());
    Err(Failure::new(problem, login.origin.advise("login")))
}

/// The process inherits no pipe, which the client would wait for, and does not receive the client's Ctrl-C.
fn start_background_renewal(host: &str) -> std::io::Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["renew", "--if-due", host]).process_group(0);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().map(drop)
}

fn reload(login: &Login) -> Result<Option<Login>> {
    Ok(Store::load()?.logins.into_iter().find(|stored| stored.origin == login.origin))
}

/// Attempts a renewal and stores its result. Only problems on this machine are returned as errors.
pub(crate) async fn renew(login: &Login, trigger: Trigger) -> Result<()> {
    let timeout = if trigger == Trigger::Aging { Duration::ZERO } else { POST_TIMEOUT * (ATTEMPTS_MAX + 1) };
    let name = format!("renewal-{}.lock", &blake3::hash(login.origin.host.as_bytes()).to_hex()[..16]);
    let _lock = files::lock(&store::path(&name)?, timeout)?;
    let Some(login) = reload(login)? else { return Ok(()) };
    let is_due = |credential: &Credential| trigger == Trigger::Requested || trigger_at(credential, now_ms()).is_some();
    let Some(mut credential) = login.credential.clone().filter(is_due) else { return Ok(()) };
    let (started_ms, mut tried) = (now_ms(), Vec::new());
    for attempt in 0..ATTEMPTS_MAX {
        let Some(token) = credential.refresh_token.clone() else { break };
        let registry = match Registry::connect_any(&login, &mut tried).await {
            Ok(registry) => registry,
            Err(_) if attempt > 0 => break,
            Err(reason) => {
                credential.renewal_error = Some(reason);
                break;
            }
        };
        match registry.exchange(&[("grant_type", "refresh_token"), ("refresh_token", &token)]).await {
            Ok((renewed, listed)) => {
                if save(&login, renewed)? && regions::have_changed(&login, &listed) {
                    regions::update(&login, &listed).await?;
                }
                return Ok(());
            }
            Err(error) => record_failure(&mut credential, error),
        }
        save(&login, credential.clone())?;
    }
    // Clients call the helper several times per command. A slow failure must not be repeated for each call.
    credential.retry_at_ms = now_ms() + (4 * now_ms().saturating_sub(started_ms)).min(RETRY_DELAY_MS_MAX);
    save(&login, credential).map(drop)
}

fn record_failure(credential: &mut Credential, error: Error) {
    credential.renewal_error = Some(error.to_string());
    match error {
        Error::Refused(refusal) if refusal.error == "invalid_grant" => credential.refresh_token = None,
        Error::Refused(refusal) if refusal.refresh_token.is_some() => credential.refresh_token = refusal.refresh_token,
        _ => {}
    }
}

/// Returns false, and saves nothing, if the user has logged out or in since `login` was read.
fn save(login: &Login, credential: Credential) -> Result<bool> {
    let expected = login.credential.as_ref().map(|credential| &credential.secret);
    Store::update(|store| {
        let stored = store.login_mut(&login.origin.host).and_then(|login| login.credential.as_mut());
        stored.filter(|stored| Some(&stored.secret) == expected).map(|stored| *stored = credential).is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn credential(retry_at_ms: u64) -> Credential {
        let (issued_at_ms, expires_at_ms, refresh_token) = (10 * HOUR, 22 * HOUR, Some("token".to_owned()));
        Credential { issued_at_ms, expires_at_ms, retry_at_ms, refresh_token, ..Credential::default() }
    }

    #[test]
    fn renewal_starts_at_half_the_lifetime_and_blocks_only_at_expiry() {
        let triggers =
            [16 * HOUR - 1, 16 * HOUR, 22 * HOUR - 6_000, 22 * HOUR].map(|at| trigger_at(&credential(0), at));
        assert_eq!(triggers, [None, Some(Trigger::Aging), Some(Trigger::Aging), Some(Trigger::Expired)]);
    }

    #[test]
    fn failed_renewal_is_not_repeated_immediately() {
        assert_eq!(trigger_at(&credential(17 * HOUR), 17 * HOUR + 59_000), None);
        assert_eq!(trigger_at(&credential(17 * HOUR), 17 * HOUR + 60_000), Some(Trigger::Aging));
        assert_eq!(trigger_at(&credential(23 * HOUR), 23 * HOUR - 1), None);
    }

    #[test]
    fn clock_that_was_set_back_causes_a_renewal() {
        assert_eq!(trigger_at(&credential(17 * HOUR), 9 * HOUR), Some(Trigger::Aging));
    }
}
