//! Dry runs of changes to settings, so that `cluster-cli apply` can validate a whole file before it changes anything.

use boxed::boxed;
use consensus::Origin;
use state::rows::RemoteKind;

use crate::error::{Error, ErrorKind, VERSION_HINT};
use crate::phase::Services;
use crate::types::change_mirror_request::Change as MirrorChange;
use crate::types::change_webhook_request::Change;
use crate::types::check_setting_request::Setting;
use crate::types::{CheckSettingRequest, CheckSettingResponse, SetPrincipalRequest};
use crate::{access, events, gates, policy, rate_limits, remotes, roles, scan, signers};

/// The response confirms a guess of a resource's secrets, so the caller must have the right to replace them.
#[boxed]
pub async fn check(
    services: &Services,
    origin: Origin,
    is_owner: bool,
    request: CheckSettingRequest,
) -> Result<CheckSettingResponse, Error> {
    let origin = Origin { is_dry_run: true, ..origin };
    let unsupported = || Error::invalid("the request contains no change that can be checked", VERSION_HINT);
    let mut response = CheckSettingResponse::default();
    let compares = request.compare_only;
    match request.setting.ok_or_else(unsupported)? {
        Setting::Principal(request) if compares => response.changed_secrets = compare_robot(services, &request)?,
        Setting::Principal(request) => _ = access::set_principal(services, origin, request).await?,
        Setting::RemovePrincipal(request) => _ = access::remove_principal(services, origin, request).await?,
        Setting::Role(_) if !is_owner => {
            return Err(Error::new(
                ErrorKind::PermissionDenied,
                "changing a role needs the role `own`",
                "ask an owner",
            ));
        }
        Setting::Role(_) if compares => {}
        Setting::Role(request) => _ = roles::set(services, origin, request).await?,
        Setting::Upstream(request) if compares => {
            let given = request.connection.unwrap_or_default();
            response = remotes::stored::compare(services, RemoteKind::Upstream, &request.name, given).await?;
        }
        Setting::Upstream(request) => {
            response.warnings = Box::pin(remotes::add_upstream(services, origin, is_owner, request)).await?.warnings;
        }
        Setting::RemoveUpstream(request) => _ = Box::pin(remotes::remove_upstream(services, origin, request)).await?,
        Setting::Mirror(request) if compares => {
            let given = request.connection.unwrap_or_default();
            response = remotes::stored::compare(services, RemoteKind::Mirror, &request.name, given).await?;
        }
        Setting::Mirror(request) => {
            response.warnings = Box::pin(remotes::add_mirror(services, origin, is_owner, request)).await?.warnings;
        }
        Setting::ChangeMirror(request) if matches!(request.change, Some(MirrorChange::Remove(_))) => {
            Box::pin(remotes::change_mirror(services, origin, request)).await?;
        }
        Setting::ChangeMirror(_) => return Err(unsupported()),
        Setting::Policy(request) => _ = policy::set(services, origin, request).await?,
        Setting::Group(request) => _ = access::set_group(services, origin, request).await?,
        Setting::Grant(request) => {
            response.warnings = access::set_grant(services, origin, is_owner, request).await?.warnings;
        }
        Setting::RateLimit(request) => response.warnings = rate_limits::set(services, origin, request).await?.warnings,
        Setting::Signer(request) => response.warnings = signers::set(services, origin, request).await?.warnings,
        Setting::Gate(request) => response.warnings = gates::settings::check(services, origin, request).await?,
        Setting::ScanDatabase(request) => {
            response.warnings = scan::database::set(services, origin, request).await?.warnings;
        }
        Setting::ScanExceptions(request) => {
            response.warnings = scan::exceptions::set(services, origin, request).await?.warnings;
        }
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

/// Names the secret if a robot has another credential. It says nothing about a user's password.
fn compare_robot(services: &Services, request: &SetPrincipalRequest) -> Result<Vec<String>, Error> {
    let access = services.metadata.access()?;
    let differs = access.account(&request.name).is_some_and(|it| !it.is_user() && it.credential != request.kept);
    Ok(Vec::from_iter(differs.then(|| "secret".to_owned())))
}
