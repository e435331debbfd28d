//! Previews a list of changes to policies as one change.

use std::collections::BTreeSet;

use policy::{Policies, PolicySettings, RiskKind, Setting};
use state::View;
use state::command::{Command, SetPolicy};
use state::outcome::{InvalidCommand, Refusal};

use super::scan::{Findings, outermost};
use super::{images, ineffective, replicas, team};
use crate::policies::policy::effective_to_api;
use crate::policies::policy::model::{read, storage_regions, to_command};
use crate::types::SetPolicyRequest;
use crate::{Error, Visibility};

/// The settings that delete images.
const RULES: [Setting; 2] = [Setting::Retention, Setting::Expire];

/// A refusal, and the change that caused it if that is known.
pub(super) type Refused = (Refusal, Box<SetPolicy>);

pub(super) fn preview(view: &View, requests: &[SetPolicyRequest]) -> Result<Result<Findings, Refused>, Error> {
    let mut findings = Findings::new(view);
    let prefixes: Vec<&str> = requests.iter().map(|request| request.prefix.as_str()).collect();
    let old = read(view, &prefixes)?;
    let mut new = old.clone();
    let commands = to_commands(view, &mut new, requests)?;
    let after = match view.after(&commands)? {
        Ok(after) => {
            new = read(&after, &prefixes)?;
            findings.effective = prefixes.iter().map(|it| effective_to_api(&after, it)).collect::<Result<_, _>>()?;
            Ok(after)
        }
        // The real requests can wait for the move.
        Err(Refusal::Invalid(InvalidCommand::MoveInProgress { .. })) => {
            view.after(&to_commands(view, &mut old.clone(), &deletion_requests(&old, &new))?)?
        }
        refused => refused,
    };
    let after = match (after, commands.as_slice()) {
        (Ok(after), _) => after,
        (Err(refusal), [Command::SetPolicy(only)]) => return Ok(Err((refusal, Box::new(only.clone())))),
        (Err(refusal), _) => return Ok(Err((refusal, Box::default()))),
    };
    findings.add_risks(RiskKind::EndsProtection, policy::lost_protections(&old, &new, storage_regions(view)?));
    let distinct = BTreeSet::from_iter(prefixes.iter().copied());
    findings.add_risks(RiskKind::EndsProtection, team::ended_trash(view, &after, &distinct)?);
    for prefix in &distinct {
        findings.add_risks(RiskKind::EndsProtection, team::ended_hold(view, &after, prefix)?);
    }
    findings.warnings.extend(policy::overrides(&old, &new));
    findings.warnings.extend(team::above_new_ceilings(view, &after, &distinct)?);
    let mut named_rules = BTreeSet::new();
    for request in requests {
        let named = PolicySettings::from_request(request);
        let rules = RULES.into_iter().filter(|setting| named.has(*setting));
        named_rules.extend(rules.map(|setting| (request.prefix.as_str(), setting.name())));
        findings.warnings.extend(ineffective::in_caches(&after, &request.prefix, &named)?);
        findings.warnings.extend(ineffective::warnings(&after, &request.prefix, &named, &Visibility::all())?);
        findings.warnings.extend(ineffective::under_teams(&after, &request.prefix, &named)?);
    }
    let has_new_rules = |name: &str| {
        let has_new_source = |setting: Setting| {
            let [was, is] = [&old, &new].map(|all| all.source(name, setting));
            was != is || is.is_some_and(|source| named_rules.contains(&(source, setting.name())))
        };
        RULES.into_iter().any(has_new_source) || old.resolved(name).differs(&new.resolved(name), &Setting::DELETION)
    };
    let changed: BTreeSet<&str> = old.prefixes_with(&new).filter(|prefix| has_new_rules(prefix)).collect();
    for prefix in outermost(&changed) {
        images::add_unprotected(&mut findings, view, &after, prefix)?;
        images::add_deletions(&mut findings, view, &after, prefix, has_new_rules)?;
    }
    replicas::add_effects(&mut findings, view, &old, &new)?;
    Ok(Ok(findings))
}

fn to_commands(view: &View, policies: &mut Policies, requests: &[SetPolicyRequest]) -> Result<Vec<Command>, Error> {
    requests.iter().map(|request| to_command(view, policies, request).map(Command::SetPolicy)).collect()
}

/// The part of a change that decides what is deleted.
fn deletion_requests(old: &Policies, new: &Policies) -> Vec<SetPolicyRequest> {
    let mut wanted = old.clone();
    for prefix in old.prefixes_with(new) {
        let [mut settings, goal] = [old, new].map(|all| all.own.get(prefix).cloned().unwrap_or_default());
        for setting in Setting::DELETION {
            settings.copy(setting, &goal);
        }
        wanted.replace(prefix, settings);
    }
    policy::plan(old, &wanted)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use policy::RetentionRules;

    use super::*;
    use crate::policies::policy::tests::with_many_policies;

    #[test]
    fn preview_of_one_policy_reads_no_rows_of_the_others() {
        let [few, many] = [10, 110].map(|count| {
            let (view, rows) = with_many_policies(count);
            let settings = PolicySettings {
                durability: Some("all".to_owned()),
                retention: Some(RetentionRules::parse("last=1").unwrap()),
                ..PolicySettings::default()
            };
            let findings = preview(&view, &[settings.into_request("p0005")]).unwrap().unwrap();
            assert!(findings.has_forecast && findings.is_complete);
            rows.load(Ordering::Relaxed)
        });
        assert!(many < few + 50, "{few} rows grew to {many}; a single scan would add 100");
    }
}
