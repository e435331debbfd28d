//! Completes a new cluster before its first node becomes ready: the record, the first account and the settings.
//!
//! A marker file makes these steps resume after a crash. Once it is deleted, the account belongs to the operators.

use std::fs::{self, File};
use std::sync::atomic::Ordering;
use std::time::Duration;

use admin::Services;
use consensus::Origin;
use credentials::{check_password, hash_password};
use domain::Role;
use state::command::{AuthChange, Command, IdentityChange, SetPrincipal};
use state::rows::{Actions, Grant, MemberState};

use super::{Obstacle, blocked, delete_durably, kubernetes, read_file, settings};
use crate::config::Config;

const SETTINGS_TIMEOUT: Duration = Duration::from_secs(30);

/// Call this before `init`.
pub(super) fn begin(config: &Config) -> std::io::Result<()> {
    let keys = &config.bootstrap;
    if keys.record_url.is_none() && keys.admin_password_file.is_none() && keys.settings_file.is_none() {
        return Ok(());
    }
    fs::create_dir_all(&config.storage.data)?;
    // `init` syncs the directory.
    File::create(config.setup_marker())?.sync_all()
}

pub(super) async fn finish(config: &Config, services: &Services) -> Result<(), Obstacle> {
    let own = services.metadata.local_view().and_then(|view| view.member(services.metadata.identity().member));
    if own.map_err(blocked)?.is_none_or(|row| row.state != MemberState::Ready) {
        return Err(Obstacle::Waiting("the first member is not ready yet".to_owned()));
    }
    if config.bootstrap.secret_file.is_some() {
        kubernetes::publish(config, services).await?;
    }
    create_account(config, services).await?;
    // The settings may name a region that has yet to join. `settings::follow` reports a failure and retries.
    settings::apply(config, SETTINGS_TIMEOUT).await.ok();
    delete_durably(&config.setup_marker()).map_err(Obstacle::Blocked)?;
    services.checks.is_setting_up.store(false, Ordering::Relaxed);
    Ok(())
}

/// `None` if no first account is configured.
pub(super) async fn read_password(config: &Config) -> Result<Option<String>, Obstacle> {
    let Some(file) = &config.bootstrap.admin_password_file else { return Ok(None) };
    let text = read_file(file).await?;
    let password = domain::text::secret(&text);
    if password.is_empty() {
        return Err(Obstacle::Waiting(format!("there is no password in {} yet", file.display())));
    }
    if password.contains('\n') {
        return Err(blocked(format!("{} has several lines; keep only the password", file.display())));
    }
    check_password(password)
        .map_err(|rule| blocked(format!("{}: {}; {}", file.display(), rule.reason, rule.remedy)))?;
    Ok(Some(password.to_owned()))
}

async fn create_account(config: &Config, services: &Services) -> Result<(), Obstacle> {
    // After a failed `init`, the node may have joined a cluster that has its own accounts.
    if services.metadata.identity().node.0 != 1 {
        return Ok(());
    }
    let Some(password) = read_password(config).await? else { return Ok(()) };
    if let Some(reason) = domain::text::secret_warning(&password) {
        tracing::warn!(code = "password_has_whitespace", reason, "check bootstrap.admin_password_file");
    }
    let credential = Some(runtime::spawn_blocking(move || hash_password(&password)).await.map_err(blocked)?);
    let name = &config.bootstrap.admin_user;
    let grant = Some(Grant { actions: Actions { admin: false, ..Actions::ALL }, tags: Vec::new() });
    for change in [
        AuthChange::SetPrincipal(SetPrincipal { name: name.clone(), credential, ..SetPrincipal::default() }),
        AuthChange::Grant { prefix: String::new(), grantee: name.clone(), grant },
        AuthChange::Identity(IdentityChange::SetRole { grantee: name.clone(), role: Some(Role::Operate) }),
    ] {
        let applied = services.execute(Origin::new("local"), Command::Auth(change)).await;
        applied.map_err(|error| blocked(format!("cannot create the user {name}: {error}")))?;
    }
    Ok(())
}
