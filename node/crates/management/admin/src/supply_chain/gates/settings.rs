//! Sets, lists and removes gates.

use std::time::Duration;

use boxed::boxed;
use itertools::Itertools as _;
use policy::describe_prefix;
use policy::gates::{normalize_gate, parse_deny};
use runtime::clock;
use state::access::covers;
use state::command::{Command, GateChange};
use state::rows::{self, GateRow};
use state::{Resource, View};

use super::{preview, weakening};
use crate::images::inventory::parse_prefix;
use crate::paging::page_after;
use crate::policies::preview::take_turn;
use crate::runner::RiskKind;
use crate::types::{
    Gate, GateSettings, ListGatesRequest, ListGatesResponse, SetGateRequest, SetGateResponse, WarningCode,
};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan, Services, Settings, Visibility, Write};

/// How long a change waits for the first pass of a pull gate. That is enough for a few thousand images.
const READY_WAIT: Duration = Duration::from_secs(3);
const READY_POLL: Duration = Duration::from_millis(50);

fn parse(settings: GateSettings) -> Result<rows::Gate, Error> {
    let GateSettings { tags, signed_by, deny, fixable, allow_unscanned, allow_artifacts, pulls, observe } =
        normalize_gate(settings)?;
    let deny = parse_deny(&deny)?;
    Ok(rows::Gate { tags, signed_by, deny, fixable, allow_unscanned, allow_artifacts, pulls, observe })
}

pub fn to_message(gate: rows::Gate) -> GateSettings {
    let rows::Gate { tags, signed_by, deny, fixable, allow_unscanned, allow_artifacts, pulls, observe } = gate;
    let deny = deny.map(|severity| severity.to_string()).unwrap_or_default();
    GateSettings { tags, signed_by, deny, fixable, allow_unscanned, allow_artifacts, pulls, observe }
}

fn is_preparing(row: &GateRow) -> bool {
    row.gate.pulls && !row.gate.observe && !row.is_ready()
}

fn missing_signers(view: &View, gate: &rows::Gate) -> Result<Vec<String>, Error> {
    let mut missing = Vec::new();
    for name in &gate.signed_by {
        if view.signer(name)?.is_none() {
            missing.push(name.clone());
        }
    }
    Ok(missing)
}

pub fn describe(view: &View, id: &str, row: GateRow) -> Result<Gate, Error> {
    let state = match &row {
        row if row.gate.observe => "observing",
        row if is_preparing(row) => "preparing",
        _ => "enforcing",
    };
    let missing_signers = missing_signers(view, &row.gate)?;
    let prefix = rows::Gate::prefix_of(id).to_owned();
    let team = rows::Gate::is_team(id);
    Ok(Gate { prefix, settings: Some(to_message(row.gate)), state: state.to_owned(), missing_signers, team })
}

/// True if the gate can apply to a visible repository.
pub fn is_visible(visibility: &Visibility, id: &str) -> bool {
    let prefix = rows::Gate::prefix_of(id);
    // Security control: gate-visibility
    let repositories = visibility.prefixes_within(prefix);
    !repositories.is_empty()
}

/// A gate's position in a listing. It is never empty, because an empty cursor selects the first page.
pub fn cursor(prefix: &str) -> String {
    format!("/{prefix}")
}

/// The gates from about the cursor `after` on.
pub(crate) fn following(
    view: &View,
    after: &str,
) -> Result<impl Iterator<Item = Result<(String, GateRow), state::view::Error>> + use<>, Error> {
    Ok(view.gates_from(after.strip_prefix('/').unwrap_or_default())?)
}

#[boxed]
pub async fn list(context: &Context, request: ListGatesRequest) -> Result<ListGatesResponse, Error> {
    let scope = Visibility::under(&[parse_prefix(&request.prefix)?].into());
    let read = move |context: &Context| {
        let view = context.view();
        let is_listed = |(id, _): &(String, GateRow)| {
            is_visible(&scope, id)
                && is_visible(context.visibility(), id)
                && (request.with_teams || !rows::Gate::is_team(id))
        };
        let gates = following(view, &request.after)?.filter_ok(is_listed);
        let (page, next) =
            gates.process_results(|all| page_after(all, &request.after, request.limit, |(id, _)| cursor(id)))??;
        let items = page.into_iter().map(|(prefix, row)| describe(view, &prefix, row)).collect::<Result<_, _>>()?;
        Ok(ListGatesResponse { items, next })
    };
    context.blocking(read).await
}

/// See [`rows::Gate::id`]. A team can only mean its own gate.
pub(crate) fn target(context: &Context, request: &SetGateRequest) -> Result<String, Error> {
    Ok(rows::Gate::id(&parse_prefix(&request.prefix)?, request.team || context.acts_for_team()))
}

#[boxed]
impl Mutation<SetGateResponse> for SetGateRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        let prefix = parse_prefix(&self.prefix)?;
        if self.team || !caller.may(Operation::SetGate) && !prefix.is_empty() {
            return caller.authorize_namespace(&prefix, Operation::SetGate);
        }
        caller.authorize(Operation::SetGate)
    }

    fn resource(&self, context: &Context) -> Option<Resource> {
        target(context, self).ok().map(Resource::Gate)
    }

    async fn plan(&self, context: &Context) -> Result<Plan<SetGateResponse>, Error> {
        let prefix = parse_prefix(&self.prefix)?;
        let gate = (!self.remove).then(|| parse(self.settings.clone().unwrap_or_default())).transpose()?;
        let id = target(context, self)?;
        let is_team = rows::Gate::is_team(&id);
        let kind = if is_team { "team gate" } else { "gate" };
        let subject = format!("the {kind} for {}", crate::syntax::describe_prefix(&prefix));
        let lost = context.view().gate(&id)?.map(|old| weakening::lost_protections(&old.gate, gate.as_ref()));
        let lost = Vec::from_iter(lost.iter().flatten().map(|phrase| format!("{subject} {phrase}")));
        let mut response =
            SetGateResponse { settings: gate.clone().map(to_message), team: is_team, ..Default::default() };
        let command = |name| CliCommand::new(name).prefix(&prefix).flag_if(is_team, "--team");
        let plan = if let Some(gate) = &gate {
            check_effective(context.view(), &prefix, gate)?;
            let old = context.view().gate(&id)?.map(|row| options(&to_message(row.gate)));
            let new = options(&to_message(gate.clone()));
            if context.is_dry_run() {
                let _turn = if context.acts_for_team() { Some(take_turn().await?) } else { None };
                response.preview = Some(Box::pin(preview::run(context.services(), &prefix, gate.clone())).await?);
            }
            let command = new.append_to(command("gate set")).clearing(&new.cleared(old.as_ref()));
            Plan::put(old.is_some(), &subject, new.diff(old.as_ref()), command)
        } else {
            check_removable(context, &id)?;
            Plan::new(Action::Remove, subject, command("gate remove"))
        };
        let plan = plan.warn(WarningCode::Gate, warnings(context.view(), &id, gate.as_ref())?).rate_limited();
        let plan = plan.risk(RiskKind::EndsProtection, lost);
        Ok(plan.proposing(Command::Gate(GateChange::SetGate { prefix: id, gate })).returning(response))
    }

    async fn commit(&self, write: &Write, plan: &mut Plan<SetGateResponse>) -> Result<u64, Error> {
        let revision = write.propose(&plan.commands).await?;
        if !write.is_dry_run() && !wait_until_prepared(write.services(), &target(write, self)?).await? {
            let warning = "the gate refuses pulls only after it has checked the existing images";
            plan.change.warn(WarningCode::Gate, [warning]);
        }
        Ok(revision)
    }
}

/// The other gates that cover the prefix of the gate `id`, each with a phrase that names it.
fn covering_gates(view: &View, id: &str) -> Result<Vec<(String, GateRow)>, Error> {
    let mut gates = view.gates_covering(rows::Gate::prefix_of(id))?;
    gates.remove(id);
    let name = |other: &str| {
        let kind = if rows::Gate::is_team(other) { "the team gate" } else { "the operators' gate" };
        format!("{kind} for {}", describe_prefix(rows::Gate::prefix_of(other)))
    };
    Ok(gates.into_iter().map(|(other, row)| (name(&other), row)).collect())
}

/// Names the gates that stay if the gate to remove does not exist, because the caller probably means one of them.
fn check_removable(context: &Context, id: &str) -> Result<(), Error> {
    let view = context.view();
    let others = covering_gates(view, id)?;
    if others.is_empty() || view.gate(id)?.is_some() {
        return Ok(());
    }
    let prefix = rows::Gate::prefix_of(id);
    let (missing, hint) = if !rows::Gate::is_team(id) {
        ("no gate of the operators", "name the prefix of that gate; for a team's gate, add --team")
    } else if context.may(Operation::SetGate) {
        ("no team gate", "name the prefix of that gate; for the operators' gate, omit --team")
    } else {
        ("no team gate", "only an operator can remove the operators' gate")
    };
    let staying = Vec::from_iter(others.iter().map(|(name, _)| format!("{name} stays"))).join(", and ");
    Err(Error::not_found(
        format!("nothing was removed, because {} has {missing}; {staying}", describe_prefix(prefix)),
        hint,
    ))
}

/// Refuses a gate that would never check an image.
fn check_effective(view: &View, prefix: &str, gate: &rows::Gate) -> Result<(), Error> {
    let cache = view.upstreams()?.into_iter().find(|cache| covers(&cache.prefix, prefix));
    let Some(cache) = cache.filter(|_| !gate.pulls) else { return Ok(()) };
    let cause = format!("the tags in {} follow the upstream `{}`", describe_prefix(prefix), cache.name);
    Err(Error::invalid(format!("this gate would refuse nothing, because {cause}"), "add --pulls"))
}

fn options(gate: &GateSettings) -> Settings {
    Settings::default()
        .with("tags", &gate.tags)
        .with("signed-by", &gate.signed_by)
        .with("deny", Some(&gate.deny).filter(|deny| !deny.is_empty()))
        .with_flag("fixable", gate.fixable)
        .with_flag("allow-unscanned", gate.allow_unscanned)
        .with_flag("allow-artifacts", gate.allow_artifacts)
        .with_flag("pulls", gate.pulls)
        .with_flag("observe", gate.observe)
}

/// False if the gate is still preparing after [`READY_WAIT`].
async fn wait_until_prepared(services: &Services, id: &str) -> Result<bool, Error> {
    let deadline = clock::now() + READY_WAIT;
    loop {
        let is_prepared = !services.metadata.local_view()?.gate(id)?.is_some_and(|row| is_preparing(&row));
        if is_prepared || clock::now() >= deadline {
            return Ok(is_prepared);
        }
        tokio::time::sleep(READY_POLL).await;
    }
}

/// What the operator may not expect. `view` is from before the change, and `gate` is `None` for a removal.
fn warnings(view: &View, id: &str, gate: Option<&rows::Gate>) -> Result<Vec<String>, Error> {
    let prefix = rows::Gate::prefix_of(id);
    let scope = describe_prefix(prefix);
    let mut warnings = Vec::new();
    let stops_denying =
        gate.is_none_or(|gate| gate.deny.is_none()) && view.gate(id)?.is_some_and(|row| row.gate.deny.is_some());
    if stops_denying && !view.scan_setting(prefix)?.1 {
        warnings.push(format!("scan results in {scope} are deleted, except where a policy or another gate scans"));
    }
    if gate.is_none_or(|gate| gate.observe) {
        for (name, row) in covering_gates(view, id)? {
            if !row.gate.observe {
                warnings.push(format!("{name} stays, and still applies"));
            } else if gate.is_none() {
                warnings.push(format!("{name} stays, but only observes"));
            }
        }
    }
    let Some(gate) = gate else { return Ok(warnings) };
    if !prefix.is_empty() && view.next_repository_under(prefix, None)?.is_none() {
        warnings.push(format!("there is no repository under {scope} yet"));
    }
    if gate.observe {
        return Ok(warnings);
    }
    if gate.deny.is_some() && view.scan_database()?.active.is_none() {
        warnings.push("no advisory database is active yet, and until then no image passes this gate".to_owned());
    } else if gate.deny.is_some() && gate.pulls {
        warnings.push("an image cannot be pulled until it has been scanned".to_owned());
    }
    if gate.pulls && !gate.signed_by.is_empty() {
        warnings.push("cosign reads an image before it signs, so accounts that sign need `bypass`".to_owned());
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gate_is_visible_above_and_below_a_visible_prefix() {
        let visibility = Visibility::under(&["team/api".to_owned()].into());
        assert_eq!(["", "team", "team/api", "team/api/v2"].map(|prefix| is_visible(&visibility, prefix)), [true; 4]);
        assert_eq!(["team/web", "team/api2", "tea"].map(|prefix| is_visible(&visibility, prefix)), [false; 3]);
        assert!(!is_visible(&Visibility::under(&std::collections::BTreeSet::new()), ""));
    }
}
