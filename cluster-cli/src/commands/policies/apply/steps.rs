//! The requests of a run, and an order for them that is safe to interrupt.

pub(crate) use proto::admin::check_setting_request::Setting as Request;

use std::collections::BTreeMap;

use policy::Stage;
use proto::admin::WarningCode;

use super::resource::ResourceId;

/// In this order, no account has a permission or role that it has neither before nor after.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// First, so that a mirror passes on no deletion that a later step causes.
    StopMirrors,
    CreateNamespaces,
    /// Before a new grant can expose their images, and before another upstream takes their prefix.
    RemoveUpstreams,
    /// Signers, the advisory database and exceptions.
    SetGateInputs,
    /// Before a grant lets anyone push, and before a policy stops the scans that the gate keeps going.
    SetGates,
    /// In the stages of [`policy::plan_in_stages`].
    Policies,
    ReduceRoles,
    RemoveMembers,
    SetGrants,
    RevokeGrants,
    /// After the revocations, because a new credential gets every grant that exists for its name.
    SetRobots,
    /// Before the removals, so that an account that moves to another rule is limited in between.
    SetLimits,
    GrantToNewRobots,
    RaiseRoles,
    AddMembers,
    RemoveWebhooks,
    SetWebhooks,
    RemoveLimits,
    /// After the revocations, and after the gates that take their place.
    RemoveGates,
    RemoveGateInputs,
    /// After the steps that name the robot. By then it has no permissions left.
    RemoveRobots,
    /// After policies and grants, so that no image is cached under the old ones.
    SetUpstreams,
    SetMirrors,
    /// Last, because it also removes resources that other steps name.
    RemoveNamespaces,
}

/// Can hold secrets, so it implements neither `Debug` nor `Serialize`.
pub(crate) struct Step {
    pub(crate) id: ResourceId,
    pub(crate) phase: Phase,
    /// Orders the steps of one phase that depend on each other.
    pub(crate) stage: Stage,
    pub(crate) request: Request,
    /// What a node checks before anything changes: the part of the request that depends on no earlier step.
    pub(crate) check: Option<Request>,
    /// The node's warnings that another step of this run makes untrue.
    pub(crate) obsolete_warnings: &'static [WarningCode],
    pub(crate) needs_owner: bool,
    /// The secret that was generated for a robot. The request has only its hash.
    pub(crate) robot_secret: Option<String>,
}

impl Step {
    pub(crate) fn new(id: &ResourceId, phase: Phase, request: Request) -> Step {
        Step {
            id: id.clone(),
            phase,
            stage: 0,
            check: Some(request.clone()),
            request,
            obsolete_warnings: &[],
            needs_owner: false,
            robot_secret: None,
        }
    }

    pub(crate) fn in_stage(self, stage: Stage) -> Step {
        Step { stage, ..self }
    }

    pub(crate) fn unchecked_if(self, depends_on_earlier_step: bool) -> Step {
        if depends_on_earlier_step { Step { check: None, ..self } } else { self }
    }
}

/// Groups the steps into waves, none of them empty. The steps of a wave may take effect in any order, but only after
/// all earlier waves.
pub(crate) fn waves(steps: &[Step]) -> Vec<Vec<&Step>> {
    let mut waves = BTreeMap::<(Phase, Stage), Vec<&Step>>::new();
    for step in steps {
        waves.entry((step.phase, step.stage)).or_default().push(step);
    }
    waves.into_values().collect()
}
