//! Admin operations that disable a user, and with which users change their own password.

use boxed::boxed;
use consensus::Origin;
use state::command::{Command, TeamChange};
use state::rows::Principal;

use crate::error::Error;
use crate::phase::Services;
use crate::types::{SetUserDisabledRequest, SetUserDisabledResponse};

#[boxed]
pub async fn set_disabled(
    services: &Services,
    origin: Origin,
    request: SetUserDisabledRequest,
) -> Result<SetUserDisabledResponse, Error> {
    let SetUserDisabledRequest { name, is_disabled } = request;
    let revision = services.execute(origin, Command::Team(TeamChange::SetDisabled { name, is_disabled })).await?;
    Ok(SetUserDisabledResponse { revision })
}

/// Stores the hash `after`, unless the password has changed since `user` was read. Returns the revision.
#[boxed]
pub async fn change_password(
    services: &Services,
    origin: Origin,
    user: &Principal,
    after: String,
) -> Result<u64, Error> {
    let change = TeamChange::ChangePassword { name: user.name.clone(), before: user.credential.clone(), after };
    services.execute(origin, Command::Team(change)).await
}
