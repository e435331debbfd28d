//! Admin operations that cordon, pause and decommission regions and their members.

mod leave;

use boxed::boxed;
use consensus::Origin;
use state::command::MemberFlag;

pub use self::leave::{cancel_leave, leave};
use crate::error::Error;
use crate::members::Selector;
use crate::phase::Services;
use crate::types::{CordonRequest, CordonResponse, PauseRequest, PauseResponse};

#[boxed]
pub async fn cordon(services: &Services, origin: Origin, request: CordonRequest) -> Result<CordonResponse, Error> {
    let selector = Selector::parse(&request.region, request.member.as_ref())?;
    let command = selector.resolve(&services.metadata.local_view()?)?.set_flag(MemberFlag::Cordoned, request.cordoned);
    Ok(CordonResponse { revision: services.execute(origin, command).await? })
}

#[boxed]
pub async fn pause(services: &Services, origin: Origin, request: PauseRequest) -> Result<PauseResponse, Error> {
    let selector = Selector::parse(&request.region, request.member.as_ref())?;
    let command = selector.resolve(&services.metadata.local_view()?)?.set_flag(MemberFlag::Paused, request.paused);
    Ok(PauseResponse { revision: services.execute(origin, command).await? })
}
