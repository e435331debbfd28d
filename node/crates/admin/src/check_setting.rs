//! Dry runs of changes to settings, so that `cluster-cli apply` can validate a whole file before it changes anything.

use consensus::Origin;

use crate::error::{Error, VERSION_HINT};
use crate::phase::Services;
use crate::types::change_webhook_request::Change;
use crate::types::check_setting_request::Setting;
use crate::types::{CheckSettingRequest, CheckSettingResponse};
use crate::{access, events, policy, rate_limits};

/// The response confirms a guess of a webhook's secrets, so the caller must have the right to replace them.
pub async fn check(
    services: &Services,
    origin: Origin,
    is_owner: bool,
    request: CheckSettingRequest,
) -> Result<CheckSettingResponse, Error> {
    let origin = Origin { is_dry_run: true, ..origin };
    let unsupported = || Error::invalid("the request contains no change that can be checked", VERSION_HINT);
    let mut response = CheckSettingResponse::default();
    match request.setting.ok_or_else(unsupported)? {
        Setting::Policy(request) => _ = policy::set(services, origin, request).await?,
        Setting::Group(request) => _ = access::set_group(services, origin, request).await?,
        Setting::Grant(request) => {
            response.warnings = access::set_grant(services, origin, is_owner, request).await?.warnings;
        }
        Setting::RateLimit(request) => response.warnings = rate_limits::set(services, origin, request).await?.warnings,
        Setting::Webhook(request) => {
            match &request.change {
                Some(Change::Add(add)) => {
                    let changed =
                        services.events.compare_destination(&request.name, &add.url, &add.headers, &add.authorities)?;
                    response.changed_secrets = changed.into_iter().map(str::to_owned).collect();
                }
                Some(Change::Remove(_)) => {}
                _ => return Err(unsupported()),
            }
            events::change(services, origin, request).await?;
        }
    }
    Ok(response)
}
