//! `[[policy]]`: the operators' settings of a repository prefix.

use std::collections::BTreeSet;

use domain::Durability;
use domain::units::exact_duration;
use itertools::Itertools as _;
use policy::{
    EVERYWHERE, EffectivePolicy, ExpiryRule, PolicySettings, QuotaLimits, RetentionRules, Setting, Stage, parse_trash,
};
use proto::admin::{PreviewChangeRequest, SetPolicyRequest};
use toml::Value;

use super::context::{Merge, Transition};
use super::{Kind, Names, Objection, Settings, Snapshot};
use crate::commands::policies::apply::values::{self, switch, word};
use crate::commands::policies::apply::{
    Entries, Environment, Fields, Phase, Request, ResourceId, Section, Step, Table, document, fields,
};
use crate::output::units;
use crate::value_parsers::durability;

#[rustfmt::skip]
const KEYS: &[&str] = &[
    "prefix", "durability", "sparse", "schema1", "immutable_tags", "placement", "residency", "quota", "retention",
    "expire", "trash", "scan", "gc_grace",
];
pub(crate) const SECTION: Section = Section { name: "policy", label: "policy", identity: "prefix", keys: KEYS };

pub(crate) struct PolicyKind;

impl Kind for PolicyKind {
    fn read(&self, table: &mut Table, _: &Environment, file: &mut Settings) -> Option<ResourceId> {
        table.require(&["prefix"]);
        let durability = table.value("durability", |text| durability(text.strip_suffix(".0").unwrap_or(text)));
        let settings = PolicySettings {
            durability: durability.map(|durability| durability.to_string()),
            schema1: table.value("schema1", |text| switch(text, "accept", "refuse")),
            sparse: table.value("sparse", |text| switch(text, "accept", "refuse")),
            immutable_tags: table.list::<_, Names>("immutable_tags", word).map(Vec::from_iter),
            placement: read_placement(table),
            strict_residency: table.value("residency", |text| switch(text, "strict", "off")),
            retention: read_retention(table),
            expire: read_expiry(table),
            trash_ms: table.value("trash", |text| parse_trash(text).or_else(|_| values::duration_ms(text))),
            scan: table.value("scan", |text| switch(text, "on", "off")),
            quota: read_quota(table),
            gc_grace_ms: table.value("gc_grace", values::duration_ms),
        };
        let prefix = table.value("prefix", values::prefix)?;
        if !prefix.is_empty() && settings.gc_grace_ms.is_some() {
            table.reject("gc_grace", "this setting is registry-wide; move it to the policy with prefix = \"/\"");
        }
        file.policies.own.insert(prefix.clone(), settings);
        Some(SECTION.id(&prefix))
    }

    fn entries(&self, settings: &Settings) -> Entries<Fields> {
        settings.policies.own.iter().map(|(prefix, own)| (SECTION.id(prefix), to_fields(own))).collect()
    }

    fn merge(&self, merge: &Merge<'_>, target: &mut Settings) {
        target.policies.own.retain(|prefix, _| !merge.pruned.contains(&SECTION.id(prefix)));
        // A prefix sorts after its parents, so their values are final by then.
        for (prefix, declared) in &merge.file.policies.own {
            if !merge.skipped.contains(&SECTION.id(prefix)) {
                target.policies.replace(prefix, declared.clone());
            }
        }
        if target.is_team {
            // A team can only add to the operators' policy, so these values are stored as not set.
            target.policies.own.retain(|_, own| {
                own.scan.take_if(|is_on| !*is_on);
                own.immutable_tags.take_if(|globs| globs.is_empty());
                own.expire.take_if(|rules| rules.is_empty());
                Setting::ALL.into_iter().any(|setting| own.has(setting))
            });
        }
    }

    fn steps(&self, transition: &Transition<'_>, steps: &mut Vec<Step>) {
        let step = |(stage, request): (Stage, SetPolicyRequest)| {
            // Whether these are valid depends on earlier steps, so `validate` checks them.
            let independent = SetPolicyRequest {
                durability: None,
                placement: None,
                strict_residency: None,
                inherit: Vec::new(),
                remove: false,
                ..request.clone()
            };
            let id = SECTION.id(&request.prefix);
            let step = Step::new(&id, Phase::Policies, Request::Policy(request)).in_stage(stage);
            Step { check: Some(Request::Policy(independent)), ..step }
        };
        steps.extend(requests(transition).into_iter().map(step));
    }

    fn validate(&self, transition: &Transition<'_>, objections: &mut Vec<Objection>) {
        for (prefix, own) in &transition.target.policies.own {
            let id = SECTION.id(prefix);
            let [old, new] = [transition.current(), transition.target].map(|all| all.policies.resolved(prefix));
            if let Some(period) = own.text(Setting::Trash).filter(|_| old.trash_ms != new.trash_ms) {
                objections.extend(parse_trash(&period).err().map(|reason| Objection::new(&id, "trash", reason)));
            }
            // The cluster lets a placement that is too small for the parent's new durability keep the old one.
            let is_checked = transition.file.policies.own.contains_key(prefix) || own.durability.is_some();
            if !is_checked || !old.differs(&new, &Setting::STORAGE) {
                continue;
            }
            let new = EffectivePolicy::from(new);
            objections.extend(check_placement(&id, transition.cluster, &new));
            if own.strict_residency == Some(true) && !new.is_resident() {
                let reason = "strict residency needs a list of regions; add `placement`";
                objections.push(Objection::new(&id, "residency", reason));
            }
        }
    }

    fn previews(&self, transition: &Transition<'_>, previews: &mut Vec<PreviewChangeRequest>) {
        let policies = Vec::from_iter(requests(transition).into_iter().map(|(_, request)| request));
        previews.extend((!policies.is_empty()).then(|| PreviewChangeRequest { policies, ..Default::default() }));
    }

    fn is_prunable(&self, id: &ResourceId, _: &Settings) -> bool {
        !id.name.is_empty()
    }

    fn without_implied(&self, id: &ResourceId, cluster: &Settings, mut fields: Fields) -> Fields {
        if id.name.is_empty() {
            let mut implied = PolicySettings::default();
            implied.fill(Setting::COPIED, &cluster.policies.inherited(&id.name));
            implied.durability = None;
            let inherited = to_fields(&implied);
            fields.retain(|field| !inherited.contains(field));
        }
        fields
    }
}

fn requests(transition: &Transition<'_>) -> Vec<(Stage, SetPolicyRequest)> {
    if transition.target.is_team {
        let own = |all: &Settings, prefix: &str| all.policies.own.get(prefix).cloned().unwrap_or_default();
        let request =
            |prefix: &str| own(transition.current(), prefix).request_to(&own(transition.target, prefix), prefix);
        let changed = transition.changed.iter().filter(|id| id.section == SECTION.name);
        return changed
            .map(|id| (policy::depth(&id.name), SetPolicyRequest { team: true, ..request(&id.name) }))
            .collect();
    }
    let mut requests = policy::plan_in_stages(&transition.current().policies, &transition.target.policies);
    // A stored quota without limits differs from none, but a file cannot tell them apart.
    requests.retain(|(_, request)| transition.changed.contains(&SECTION.id(&request.prefix)));
    requests
}

fn read_placement(table: &mut Table) -> Option<Vec<String>> {
    let regions: Names = table.list("placement", word)?;
    if regions.is_empty() {
        table.reject("placement", "expected either \"everywhere\" or a list of at least one region");
    }
    let is_everywhere = regions.iter().all(|region| region.eq_ignore_ascii_case(EVERYWHERE));
    Some(if is_everywhere { Vec::new() } else { Vec::from_iter(regions) })
}

fn read_quota(entry: &mut Table) -> Option<QuotaLimits> {
    let node = entry.get("quota")?;
    if matches!(node.value, document::Value::Scalar(_)) {
        return entry.value("quota", QuotaLimits::parse);
    }
    let mut table = Table::open(node, QuotaLimits::KEYS, entry.problems)?;
    Some(read_rules(&mut table, QuotaLimits::KEYS, QuotaLimits::set))
}

fn read_retention(entry: &mut Table) -> Option<RetentionRules> {
    let node = entry.get("retention")?;
    if matches!(node.value, document::Value::Scalar(_)) {
        return entry.value("retention", RetentionRules::parse);
    }
    let mut table = Table::open(node, RetentionRules::KEYS, entry.problems)?;
    let rules = read_rules(&mut table, RetentionRules::KEYS, RetentionRules::set);
    if let Err(reason) = rules.check().map_err(String::from) {
        table.reject("matching", &reason);
    }
    Some(rules)
}

/// Reads a table of patterns and ages, or the values of `--expire`.
fn read_expiry(entry: &mut Table) -> Option<Vec<ExpiryRule>> {
    let items: Vec<String> = if let document::Value::Table(members) = &entry.get("expire")?.value {
        let items = members.iter().map(|(pattern, age)| age.scalar(|age| Ok(format!("{pattern}={age}"))));
        entry.record("expire", items.collect())?
    } else {
        entry.list("expire", word)?
    };
    ExpiryRule::parse_list(&items).map_err(|reason| entry.reject("expire", &reason)).ok()
}

fn read_rules<T: Default>(table: &mut Table, keys: &[&str], set: fn(&mut T, &str, &str) -> Result<(), String>) -> T {
    let mut rules = T::default();
    for key in keys {
        let values =
            if *key == "matching" { table.list(key, word) } else { table.value(key, word).map(|one| vec![one]) };
        if let Err(reason) = values.iter().flatten().try_for_each(|value| set(&mut rules, key, value)) {
            table.reject(key, &reason);
        }
    }
    rules
}

fn to_fields(settings: &PolicySettings) -> Fields {
    let text = |setting| settings.text(setting).map(Value::from);
    let regions = settings.placement.as_ref().filter(|regions| regions.iter().any(|region| region != EVERYWHERE));
    fields::present([
        ("durability", text(Setting::Durability)),
        ("schema1", text(Setting::Schema1)),
        ("sparse", text(Setting::Sparse)),
        ("immutable_tags", settings.immutable_tags.as_ref().map(fields::list)),
        ("placement", regions.map(fields::list).or_else(|| text(Setting::Placement))),
        ("residency", text(Setting::Residency)),
        ("quota", settings.quota.and_then(|quota| fields::table(rule_fields(quota.entries())))),
        ("retention", settings.retention.as_ref().and_then(retention_table).or_else(|| text(Setting::Retention))),
        ("expire", settings.expire.as_deref().and_then(expiry_table).or_else(|| text(Setting::Expire))),
        ("trash", text(Setting::Trash)),
        ("scan", text(Setting::Scan)),
        ("gc_grace", text(Setting::GcGrace)),
    ])
}

fn retention_table(rules: &RetentionRules) -> Option<Value> {
    let mut members = rule_fields(rules.entries());
    members.retain(|(key, _)| *key != "matching");
    members.extend(fields::items(&rules.matching).map(|globs| ("matching", globs)));
    fields::table(members)
}

fn expiry_table(rules: &[ExpiryRule]) -> Option<Value> {
    let members = rules.iter().sorted().map(|rule| (rule.pattern.clone(), Value::String(exact_duration(rule.age_ms))));
    (!rules.is_empty()).then(|| Value::Table(members.collect()))
}

fn rule_fields(entries: Vec<(&'static str, String)>) -> Fields {
    entries.into_iter().map(|(key, text)| (key, fields::number_or_text(text))).collect()
}

fn check_placement(id: &ResourceId, cluster: &Snapshot, effective: &EffectivePolicy) -> Option<Objection> {
    if let Some(region) = effective.placement.iter().find(|region| !cluster.regions.contains_key(*region)) {
        let known = cluster.regions.keys().join(", ");
        let reason = format!("`{region:.64}` is not a region that stores blobs; choose from {known}");
        return Some(Objection::new(id, "placement", reason));
    }
    let regions = cluster.regions.iter().filter(|(region, _)| effective.is_stored_in(region));
    let replicas = regions.map(|(_, domain)| domain).collect::<BTreeSet<_>>().len() as u64;
    let Durability::AtLeast(needed) = effective.durability() else { return None };
    (u64::from(needed) > replicas).then(|| {
        let replicas = units::count(replicas, "replica");
        let reason = format!("durability is {needed}, but the placement allows {replicas}; lower it, or add regions");
        Objection::new(id, "durability", reason)
    })
}
