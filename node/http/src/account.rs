//! `/account`: the routes through which users manage their own robots and grants.

use std::time::Duration;

use admin::accounts::access::grants;
use admin::revocation::Recipients;
use auth::account::{self, AccountChange, GrantEntry, User};
use axum::body::Body;
use axum::response::IntoResponse as _;
use domain::Revision;
use domain::query::{Query, escape};
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, header};
use serde::Deserialize;
use state::access::covers;

use super::body::RequestBody;
use super::endpoint::AccountResource;
use super::error::{ApiError, HttpResult};
use super::fair_share::Holder;
use super::header_names::REVISION;
use super::pools::Priority;
use super::request_source::{self, RequestSource};
use super::{HttpState, access, hold_permit, paging, uncached_json};

const BODY_BYTES_MAX: usize = 64 * 1024;
const PAGE_GRANTS_MAX: usize = 1000;

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RobotRequest {
    ttl_s: Option<u64>,
}

pub(super) async fn serve(
    shared: &HttpState,
    parts: &Parts,
    resource: AccountResource,
    body: RequestBody,
) -> HttpResult {
    let (from, to_api_error) = (request_source::client(&parts.extensions), access::to_api_error(shared, parts));
    let body_bytes = body.buffered_bytes_max(BODY_BYTES_MAX);
    let authenticating = async {
        // Read the body before authenticating, so that a slow body cannot outlast the credentials.
        let text = body.collect_unauthenticated(BODY_BYTES_MAX).await?;
        Ok((text, shared.authorizer.authenticate_user(&access::caller(parts, &from)).await.map_err(to_api_error)?))
    };
    let (text, user) = shared.limits.unauthenticated().run(&from, body_bytes, authenticating).await?;
    let holder = Holder::new(user.client(), &*shared.registry.access()?, from);
    let permit = shared.limits.pools().acquire(&parts.method, holder, Priority::New, Duration::ZERO).await?;
    let address = parts.extensions.get::<RequestSource>().map(|source| source.address.to_string()).unwrap_or_default();
    let change = || shared.authorizer.begin_change(&user, address).map_err(to_api_error);
    if matches!(resource, AccountResource::Overview) {
        return Ok(hold_permit(permit, show(shared, parts, &user)?));
    }
    let mut change = change()?;
    let metadata = shared.registry.metadata().consensus();
    let before = metadata.local_view().map_err(|error| ApiError::internal(&error))?;
    let response = match resource {
        AccountResource::Robot(robot) if parts.method == Method::DELETE => {
            change.remove_robot(&robot).await.map(no_content)
        }
        AccountResource::Robot(robot) => {
            let RobotRequest { ttl_s } = parse_body(&text)?;
            change.set_robot(&robot, ttl_s).await.map(|robot| uncached_json(&robot))
        }
        AccountResource::Overview | AccountResource::Grants => {
            set_grant(shared, &user, &mut change, parse_body(&text)?).await
        }
    };
    let mut response = response.map_err(to_api_error)?;
    if let Some((command, revision)) = change.applied
        && let Ok(recipients) = Recipients::of(&[command], &before)
        && let Some(unapplied) = recipients.confirm(&metadata, revision.0).await
    {
        add_warning(&mut response, &format!("{}; confirm it with `{}`", unapplied.message, unapplied.command));
    }
    Ok(response)
}

fn add_warning(response: &mut Response<Body>, text: &str) {
    if let Ok(value) = HeaderValue::try_from(format!("299 - \"{}\"", text.escape_default())) {
        response.headers_mut().append(header::WARNING, value);
    }
}

/// The response has no body, so an admin of the prefix gets the warnings as headers.
async fn set_grant(
    shared: &HttpState,
    user: &User,
    change: &mut AccountChange<'_>,
    entry: GrantEntry,
) -> Result<Response<Body>, auth::Error> {
    let access = shared.registry.access()?;
    let name = user.client().name().unwrap_or_default();
    let administered = access.administered_prefixes(name);
    let mut warnings = Vec::new();
    if administered.iter().any(|prefix| covers(prefix, &entry.below)) {
        let metadata = shared.registry.metadata().consensus();
        let grant = entry.parse()?;
        let is_unclaimed = access.appears_unclaimed(name, &entry.to);
        warnings = grants::warnings(&metadata, &entry.below, &entry.to, &grant, is_unclaimed).await.unwrap_or_default();
    }
    let mut response = no_content(change.set_grant(entry).await?);
    for warning in warnings {
        add_warning(&mut response, &warning.text);
    }
    Ok(response)
}

fn parse_body<T: Default + for<'a> Deserialize<'a>>(text: &[u8]) -> Result<T, ApiError> {
    if text.is_empty() {
        return Ok(T::default());
    }
    serde_json::from_slice(text).map_err(|error| ApiError::unsupported(format!("invalid JSON body: {error}")))
}

fn show(shared: &HttpState, parts: &Parts, user: &User) -> HttpResult {
    let page = paging::page(&Query::parse(parts.uri.query().unwrap_or_default()))?;
    let rows = page.rows.unwrap_or(PAGE_GRANTS_MAX).min(PAGE_GRANTS_MAX);
    let malformed = || ApiError::unsupported("last must be the `next` of the previous page");
    let last = page.last.as_deref().map(|last| last.split_once(':').ok_or_else(malformed)).transpose()?;
    let access = shared.registry.access()?;
    let account = account::describe(&access, user, last, rows);
    let mut response = uncached_json(&account);
    if let Some(next) = &account.next {
        let link = HeaderValue::try_from(format!("</account?n={rows}&last={}>; rel=\"next\"", escape(next)));
        response.headers_mut().insert(header::LINK, link.map_err(|error| ApiError::internal(&error))?);
    }
    Ok(response)
}

fn no_content(revision: Revision) -> Response<Body> {
    (StatusCode::NO_CONTENT, [(REVISION, revision.0)]).into_response()
}
