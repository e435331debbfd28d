//! Has a node compare the secrets of a file, and check and preview its changes, before anything changes.

use proto::admin::{CheckSettingRequest, CheckSettingResponse, PreviewChangeResponse, Risk};

use super::document::Problem;
use super::effects;
use super::file::SettingsFile;
use super::kinds::{KINDS, Snapshot, namespaces};
use super::plan::{self, Plan};
use super::resource::ResourceId;
use super::steps::{Phase, Request, Step};
use super::{Report, rpc};
use crate::client::consent;
use crate::commands::policies::preview;
use crate::{Endpoints, Failure};

pub(crate) struct Reviewer<'a> {
    endpoints: &'a Endpoints,
    file: &'a SettingsFile,
    is_dry_run: bool,
    may_operate: bool,
    problems: Vec<Problem>,
    risks: Vec<Risk>,
}

impl<'a> Reviewer<'a> {
    pub(crate) async fn new(
        endpoints: &'a Endpoints,
        file: &'a SettingsFile,
        is_dry_run: bool,
    ) -> Result<Reviewer<'a>, Failure> {
        let may_operate = rpc::may_operate(endpoints).await?;
        Ok(Reviewer { endpoints, file, is_dry_run, may_operate, problems: Vec::new(), risks: Vec::new() })
    }

    /// The node's refusals become problems of the plan.
    pub(super) async fn review(mut self, cluster: &mut Snapshot, prune: bool) -> Result<Report, Failure> {
        let comparisons = KINDS.map(|(_, kind)| kind.comparisons(&self.file.settings, &cluster.settings)).concat();
        let has_secrets = !comparisons.is_empty();
        let found = self.ask(&comparisons, true).await?;
        cluster.comparisons.extend(comparisons.into_iter().map(|(id, _)| id).zip(found));
        let prunes_namespaces = prune && self.file.sections.contains(namespaces::SECTION.name);
        namespaces::leave_rules_to_removals(&mut cluster.settings, &self.file.settings, prunes_namespaces);
        let mut plan = plan::plan(self.file, cluster, prune);
        self.problems.append(&mut plan.problems);
        let mut warnings = Vec::new();
        if self.problems.is_empty() {
            let is_owner = self.authorize(&mut plan, has_secrets).await?;
            warnings = self.check(&plan.steps, is_owner).await?;
        }
        if !self.problems.is_empty() {
            return Ok(Report { plan: Plan { problems: self.problems, ..plan }, ..Report::default() });
        }
        let destructive = !self.risks.is_empty();
        let mut combined = PreviewChangeResponse { complete: true, destructive, ..Default::default() };
        let mut effects = Vec::new();
        let parts = preview::fetch_all(self.endpoints, &plan.previews).await?;
        for (request, part) in plan.previews.iter().zip(parts) {
            if !request.policies.is_empty() {
                self.risks.extend(preview::risks(&part));
                effects.extend(effects::by_prefix(&part, cluster.next_retention_ms));
            }
            add_preview(&mut combined, part);
        }
        warnings.retain(|(_, warning)| !combined.warnings.contains(warning));
        // The same text is printed only once.
        for risk in &mut self.risks {
            if let Some((id, warning)) = warnings.iter().find(|(_, warning)| *warning == risk.text) {
                risk.text = format!("{id}: {warning}");
            }
        }
        plan.warnings.extend(warnings.iter().map(|(id, warning)| format!("{id}: {warning}")));
        plan.warnings.extend(combined.warnings.iter().cloned());
        let has_uncompared_secrets = has_secrets && !self.may_operate;
        Ok(Report {
            dry_run: self.is_dry_run,
            has_uncompared_secrets,
            plan,
            effects,
            preview: combined,
            risks: self.risks,
            ..Report::default()
        })
    }

    /// Refuses a run that the operator's role would stop halfway. A dry run only gets a warning. Returns whether the
    /// steps that need an owner may be sent.
    async fn authorize(&self, plan: &mut Plan, has_secrets: bool) -> Result<bool, Failure> {
        if !self.may_operate {
            if !self.is_dry_run && (has_secrets || !plan.changes.is_empty()) {
                let message = "applying changes and comparing secrets needs the role `operate`";
                return Err(Failure::failed(message, "ask an owner, or use --dry-run"));
            }
            plan.warnings.push("with the role `view`, no node checks the changes or compares secrets".to_owned());
        }
        let restricted = plan.steps.iter().filter(|step| step.needs_owner);
        let restricted: Vec<String> = restricted.map(|step| step.id.to_string()).collect();
        if restricted.is_empty() || rpc::is_owner(self.endpoints).await? {
            return Ok(true);
        }
        if !self.is_dry_run {
            let message = "these changes need the role `own`; nothing was changed";
            let hint = "ask an owner to apply the file, or leave these as the cluster has them";
            return Err(Failure::failed(message, hint).with_details(restricted));
        }
        plan.warnings.extend(restricted.iter().map(|id| format!("{id}: only an owner can apply this change")));
        Ok(false)
    }

    /// Returns the node's warnings.
    async fn check(&mut self, steps: &[Step], is_owner: bool) -> Result<Vec<(ResourceId, String)>, Failure> {
        let checked =
            Vec::from_iter(steps.iter().filter(|step| step.check.is_some() && (is_owner || !step.needs_owner)));
        let requests = Vec::from_iter(checked.iter().filter_map(|step| Some((step.id.clone(), step.check.clone()?))));
        let responses = self.ask(&requests, false).await?;
        let mut warnings = Vec::new();
        for (step, response) in checked.into_iter().zip(responses) {
            // The check of a policy covers only a part of its request, so the preview has those risks.
            if let Some(planned) = response.planned.as_ref().filter(|_| step.phase != Phase::Policies) {
                self.risks.extend(consent::reported(&planned.risks, planned.classified));
            }
            let found = response.planned.unwrap_or_default().warnings;
            let current = found.into_iter().filter(|warning| !step.obsolete_warnings.contains(&warning.code()));
            warnings.extend(current.map(|warning| (step.id.clone(), warning.text)));
        }
        Ok(warnings)
    }

    /// Returns a response for each request. That of a refused one is empty.
    async fn ask(
        &mut self,
        requests: &[(ResourceId, Request)],
        compare_only: bool,
    ) -> Result<Vec<CheckSettingResponse>, Failure> {
        if !self.may_operate {
            return Ok(vec![CheckSettingResponse::default(); requests.len()]);
        }
        let checks = requests.iter().map(|(_, it)| CheckSettingRequest { setting: Some(it.clone()), compare_only });
        let results = rpc::check(self.endpoints, &Vec::from_iter(checks)).await?;
        let mut responses = Vec::new();
        for ((id, _), result) in requests.iter().zip(results) {
            if let Err(Failure { message, hint, .. }) = &result {
                let reason = if hint.is_empty() { message.clone() } else { format!("{message}; {hint}") };
                self.problems.push(self.file.problem(id, "", &reason));
            }
            responses.push(result.unwrap_or_default());
        }
        Ok(responses)
    }
}

fn add_preview(combined: &mut PreviewChangeResponse, part: PreviewChangeResponse) {
    combined.revision = combined.revision.max(part.revision);
    combined.details.extend(part.details);
    combined.totals.extend(part.totals);
    combined.freed_bytes += part.freed_bytes;
    combined.freed_later_bytes += part.freed_later_bytes;
    combined.warnings.extend(part.warnings);
    combined.deletions.extend(part.deletions);
    combined.unprotected.extend(part.unprotected);
    combined.effects.extend(part.effects);
    combined.complete &= part.complete;
    combined.risks.extend(part.risks);
    combined.destructive |= part.destructive;
}
