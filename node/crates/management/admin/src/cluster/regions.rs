//! Admin operations that cordon, pause and decommission regions and their members.

mod leave;
mod target;

use std::time::Duration;

use boxed::boxed;
use state::Resource;
use state::command::MemberFlag;

pub use self::leave::{cancel_leave, leave};
use self::target::Target;
use crate::members::{Selection, Selector};
use crate::types::{CordonRequest, MemberRef, PauseRequest, WarningCode};
use crate::{Action, Context, Error, Mutation, Operation, Plan};

/// How long the plan of a cordon waits for the first check of a node that has just joined.
const FIRST_CHECK_WAIT: Duration = Duration::from_secs(3);

fn select(context: &Context, region: &str, member: Option<&MemberRef>) -> Result<(Selection, Target), Error> {
    let selection = Selector::parse(region, member)?.resolve(context.view())?;
    let target = Target { region: selection.region.name.to_string(), member: member.map(|member| member.name.clone()) };
    Ok((selection, target))
}

/// A member has the ETag of its region.
#[boxed]
impl Mutation for CordonRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::Cordon)
    }

    fn resource(&self, context: &Context) -> Option<Resource> {
        Some(Resource::Region(select(context, &self.region, self.member.as_ref()).ok()?.0.region.id))
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let (selection, target) = select(context, &self.region, self.member.as_ref())?;
        let action = if self.cordoned { Action::Cordon } else { Action::Uncordon };
        let plan = Plan::new(action, target.subject(), target.command(action));
        let plan = if self.cordoned {
            let overview = context.backend().monitor.checked_overview(context.services(), FIRST_CHECK_WAIT).await?;
            let (details, warnings) = target.cordon_effects(&overview.cluster);
            plan.effects(details).warn(WarningCode::Availability, warnings)
        } else {
            plan.effects(["Load balancers and DNS route clients to it again."])
        };
        let is_unchanged = selection.members().iter().all(|member| member.cordoned == self.cordoned);
        let command = selection.set_flag(MemberFlag::Cordoned, self.cordoned);
        Ok(plan.unchanged_if(is_unchanged, &target.subject()).proposing(command))
    }
}

#[boxed]
impl Mutation for PauseRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::Pause)
    }

    fn resource(&self, context: &Context) -> Option<Resource> {
        Some(Resource::Region(select(context, &self.region, self.member.as_ref()).ok()?.0.region.id))
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let (selection, target) = select(context, &self.region, self.member.as_ref())?;
        let action = if self.paused { Action::Pause } else { Action::Resume };
        let effect = if self.paused {
            "It fetches only the blobs that a client is waiting for. Its backlog grows until you resume."
        } else {
            "It fetches its backlog and all new blobs."
        };
        let flags: Result<Vec<_>, _> =
            selection.members().iter().map(|member| context.view().is_paused(member.id)).collect();
        Ok(Plan::new(action, format!("replication to {}", target.subject()), target.command(action))
            .effects([effect])
            .unchanged_if(!flags?.contains(&!self.paused), &target.subject())
            .proposing(selection.set_flag(MemberFlag::Paused, self.paused)))
    }
}
