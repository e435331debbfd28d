//! Creates, edits and removes policies.

use api::resources::policies::{
    self, ExpiryRule, Policy, PolicyName, PolicySettings, PutPolicy, QuotaLimits, RetentionRules,
};
use api::{Access, Error, Operation, Resource};
use domain::units::{exact_duration, exact_size};
use itertools::Itertools as _;

use super::{input, parts};
use crate::{Field, Form, Nav, Outcome, PageRequest, Route, action};

pub(super) const NEW: &str = "/console/admin/policies/new";
pub(super) const EDIT: &str = "/console/admin/policies/edit";
pub(super) const REMOVE: &str = "/console/admin/policies/remove";

const INHERIT: (&str, &str) = ("", "As the parent namespace");

pub(super) fn actions() -> [Route; 3] {
    [
        action::route(NEW, Access::Role(Operation::SetPolicy), form, save),
        action::route(EDIT, Access::Role(Operation::SetPolicy), form, save),
        action::route(REMOVE, Access::Account, remove_form, remove),
    ]
}

pub(crate) fn describe_durability(durability: &str) -> String {
    match durability {
        "local" => "the receiving region".to_owned(),
        "majority" => "a majority".to_owned(),
        "all" => "all of them".to_owned(),
        "1" => "1 region".to_owned(),
        count => format!("{count} regions"),
    }
}

async fn get(request: &PageRequest, prefix: &str) -> Result<Policy, Error> {
    policies::get(&request.api, PolicyName { prefix: prefix.to_owned() }).await
}

async fn form(request: PageRequest) -> Result<Form, Error> {
    let (prefix, is_new) = (input::prefix(&request).unwrap_or_default(), request.path == NEW);
    let resource = Resource::Policy(prefix.clone());
    let name = if prefix.is_empty() { "all repositories" } else { &prefix };
    let (mut form, settings) = if is_new {
        let help = "`payments` covers `payments/api` and every other repository under it.";
        let field = Field::text("prefix", "Namespace").value(&prefix).required().help(help);
        let form = Form::new(Nav::Policies, "New policy", "Create policy", parts::POLICIES);
        (form.guard(resource).field(field), PolicySettings::default())
    } else {
        let form = Form::new(Nav::Policies, format!("Policy of {name}"), "Save policy", parts::POLICIES);
        let policy = get(&request, &prefix).await?;
        (form.edits(resource), policy.inherited.remove_from(policy.settings))
    };
    if let Ok(entered) = read_settings(&request)
        && policies::removes_data(&request.api, &prefix, entered).await?
    {
        form = form.destructive(name);
    }
    let inherit = (is_new || !prefix.is_empty()).then_some(INHERIT);
    Ok(form
        .fields(replication_fields(&settings, inherit, &parts::storage_regions(&request).await?))
        .fields(quota_fields(settings.quota.unwrap_or_default()))
        .fields(retention_fields(settings.retention.as_ref(), inherit))
        .fields(expiry_fields(&settings, inherit.is_some()))
        .fields(protection_fields(&settings, inherit.is_some())))
}

fn replication_fields(settings: &PolicySettings, inherit: Option<(&str, &str)>, regions: &[String]) -> [Field; 6] {
    let modes = inherit.into_iter().chain([("everywhere", "Every region"), ("selected", "Selected regions")]);
    let mode = settings.placement.as_ref().map_or("", |names| if names.is_empty() { "everywhere" } else { "selected" });
    let counts = (1..=regions.len().min(domain::limits::VOTERS_MAX)).map(|count| count.to_string());
    let current = settings.durability.clone().unwrap_or_default();
    let levels = ["majority", "all", "local"].map(str::to_owned).into_iter().chain(counts).chain([current.clone()]);
    let levels = inherit.map(|_| String::new()).into_iter().chain(levels);
    let residencies = [inherit.unwrap_or(("", "Default (off)")), ("false", "Off"), ("true", "Strict")];
    let label = |level: &str| match level {
        "" => INHERIT.1.to_owned(),
        _ => format!("A push waits for {}", describe_durability(level)),
    };
    [
        Field::heading("Replication").help("Regions that do not store an image fetch it on demand."),
        Field::hidden("stored_placement", mode),
        Field::radios("placement", "Store images in", modes).value(mode),
        Field::checkboxes("regions", "Regions", regions.iter().zip(regions))
            .values(settings.placement.iter().flatten()),
        Field::select("durability", "Durability", levels.unique().map(|level| (level.clone(), label(&level))))
            .value(current)
            .help("How many of these regions must store an image before its push succeeds."),
        Field::select("residency", "Data residency", residencies)
            .values(settings.strict_residency)
            .help("Strict keeps layers out of all other regions. Names and manifests are in every region."),
    ]
}

fn quota_fields(QuotaLimits { bytes, manifests, tags, repositories }: QuotaLimits) -> [Field; 5] {
    let limit = |field: Field| field.placeholder("No limit").half();
    [
        Field::heading("Quota").help("Limits for the whole namespace. A size needs a unit, such as `100GB`."),
        limit(Field::text("size", "Size").values(bytes.map(exact_size))),
        limit(Field::number("repositories", "Repositories").values(repositories)),
        limit(Field::number("manifests", "Manifests").values(manifests)),
        limit(Field::number("tags", "Tags").values(tags)),
    ]
}

pub(crate) fn retention_fields(rules: Option<&RetentionRules>, inherit: Option<(&str, &str)>) -> [Field; 9] {
    let modes = inherit.into_iter().chain([("none", "Keep everything"), ("rules", "Delete by rules")]);
    let mode = rules.map_or("", |rules| if *rules == RetentionRules::default() { "none" } else { "rules" });
    let RetentionRules { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes } =
        rules.cloned().unwrap_or_default();
    let period = |name, label, ms: Option<u64>| Field::text(name, label).values(ms.map(exact_duration)).half();
    [
        Field::heading("Retention").help("With rules, a tag is deleted unless one of them keeps it."),
        Field::hidden("stored_retention", mode),
        Field::radios("retention", "Old images", modes).value(mode),
        Field::number("keep_last", "Keep this many of the newest tags").values(last).half(),
        Field::text("keep_matching", "Keep tags that match").value(matching.join(" ")).placeholder("such as v*").half(),
        period("keep_pushed", "Keep tags pushed within", pushed_ms).placeholder("such as 30d"),
        period("keep_pulled", "Keep tags pulled within", pulled_ms).placeholder("such as 90d"),
        period("keep_untagged", "Keep untagged images for", untagged_ms).placeholder("Forever, which frees no space"),
        Field::text("keep_size", "Evict least recently pulled images above")
            .values(size_bytes.map(exact_size))
            .placeholder("No limit")
            .half(),
    ]
}

fn expiry_fields(settings: &PolicySettings, has_parent: bool) -> [Field; 2] {
    let rules = settings.expire.as_deref().unwrap_or_default();
    let field = expire_field(rules).placeholder(if has_parent { INHERIT.1 } else { "None" });
    let is_exempt = has_parent && settings.expire == Some(Vec::new());
    [expiry_heading(), if is_exempt { field.value("none") } else { field }]
}

pub(crate) fn expiry_heading() -> Field {
    Field::heading("Expiry").help("A matching tag is deleted once it has been neither pushed nor used for its age.")
}

pub(crate) fn expire_field(rules: &[ExpiryRule]) -> Field {
    Field::text("expire", "Expire tags")
        .value(rules.iter().join(", "))
        .help("Patterns and ages, such as `pr-*=7d, main-*=90d`, or `none`. The longest matching age counts.")
}

/// `None` if the field is blank.
pub(crate) fn read_expiry(request: &PageRequest) -> Result<Option<Vec<ExpiryRule>>, Error> {
    let items = input::words(request, "expire");
    let invalid =
        |reason| Error::invalid(format!("Expire tags: {reason}"), "enter rules such as `pr-*=7d, main-*=90d`");
    (!items.is_empty()).then(|| ExpiryRule::parse_list(&items).map_err(invalid)).transpose()
}

pub(crate) fn immutable_tags_field(globs: &[String]) -> Field {
    Field::text("immutable_tags", "Immutable tags")
        .value(globs.join(" "))
        .help("Tags that cannot be moved or deleted, such as `v*`. `!latest` excludes one.")
        .half()
}

pub(crate) fn trash_field(period_ms: Option<u64>) -> Field {
    Field::text("trash", "Trash")
        .values(period_ms.map(|ms| if ms == 0 { "off".to_owned() } else { exact_duration(ms) }))
        .help("How long deleted images can be restored, such as `30d`, or `off`. The default is 7 days.")
        .half()
}

fn protection_fields(settings: &PolicySettings, has_parent: bool) -> Vec<Field> {
    let schema1_default = if has_parent { INHERIT } else { ("", "Default (refuse)") };
    let scan_default = if has_parent { INHERIT } else { ("", "Default (off)") };
    let sparse = has_parent.then_some(INHERIT).into_iter();
    let globs = settings.immutable_tags.as_deref().unwrap_or_default();
    let mut fields = vec![
        Field::heading("Protection"),
        immutable_tags_field(globs).placeholder(if has_parent { INHERIT.1 } else { "None" }),
        trash_field(settings.trash_ms).placeholder(if has_parent { INHERIT.1 } else { "Default" }),
        Field::select("sparse", "Sparse manifests", sparse.chain([("false", "Refuse"), ("true", "Accept")]))
            .values(settings.sparse)
            .help("Manifests that refer to missing content.")
            .half(),
        Field::select("scan", "Vulnerability scanning", [scan_default, ("false", "Off"), ("true", "On")])
            .values(settings.scan)
            .help("Needs an advisory database and a scan worker.")
            .half(),
        Field::select("schema1", "Schema 1 manifests", [schema1_default, ("false", "Refuse"), ("true", "Accept")])
            .values(settings.schema1)
            .help("Docker's oldest format. Accept it to keep old images with their digests.")
            .half(),
    ];
    fields.extend(settings.gc_grace_ms.map(|ms| {
        let help = "How long unreferenced layers are kept.";
        Field::text("gc_grace", "GC grace period").value(exact_duration(ms)).help(help).half()
    }));
    let is_exempt = settings.immutable_tags == Some(Vec::new());
    let label = "Without immutable tags of its own, ignore those of the parent namespace";
    fields.extend(has_parent.then(|| Field::checkbox("all_mutable", label, is_exempt)));
    fields
}

pub(crate) fn read_trash(request: &PageRequest) -> Result<Option<u64>, Error> {
    match request.get("trash") {
        off if off.eq_ignore_ascii_case("off") => Ok(Some(0)),
        _ => input::duration_ms(request, "trash", "Trash"),
    }
}

pub(crate) fn read_retention(request: &PageRequest) -> Result<Option<RetentionRules>, Error> {
    match request.get("retention") {
        "rules" => read_rules(request).map(Some),
        // Stored rules stay in the form when the user turns them off.
        _ if request.get("stored_retention") != "rules" && read_rules(request).is_ok() => {
            Err(Error::invalid("the retention rules would have no effect", "select \"Delete by rules\", or clear them"))
        }
        mode => Ok((mode == "none").then(RetentionRules::default)),
    }
}

fn read_rules(request: &PageRequest) -> Result<RetentionRules, Error> {
    let rules = RetentionRules {
        last: input::number(request, "keep_last", "Newest tags")?,
        pushed_ms: input::duration_ms(request, "keep_pushed", "Keep tags pushed within")?,
        pulled_ms: input::duration_ms(request, "keep_pulled", "Keep tags pulled within")?,
        matching: input::words(request, "keep_matching"),
        untagged_ms: input::duration_ms(request, "keep_untagged", "Keep untagged images for")?,
        size_bytes: input::size(request, "keep_size", "Evict least recently pulled images above")?,
    };
    if rules.check().is_err() || rules == RetentionRules::default() {
        let hint = "enter a number of tags or a period. Matching tags are only exempt from those rules";
        return Err(Error::invalid("the retention rules are incomplete", hint));
    }
    Ok(rules)
}

fn read_settings(request: &PageRequest) -> Result<PolicySettings, Error> {
    let immutable_tags = input::words(request, "immutable_tags");
    let follows_parent = !input::prefix(request)?.is_empty() && !request.is_checked("all_mutable");
    Ok(PolicySettings {
        strict_residency: request.get("residency").parse().ok(),
        durability: request.optional("durability"),
        schema1: request.get("schema1").parse().ok(),
        scan: request.get("scan").parse().ok(),
        sparse: request.get("sparse").parse().ok(),
        immutable_tags: (!follows_parent || !immutable_tags.is_empty()).then_some(immutable_tags),
        placement: match request.get("placement") {
            "selected" if !request.is_checked("regions") => {
                return Err(Error::invalid("no region is selected", "select at least one region"));
            }
            "selected" => Some(request.all("regions")),
            _ if request.get("stored_placement") != "selected" && request.is_checked("regions") => {
                return Err(Error::invalid(
                    "the regions would have no effect",
                    "choose \"Selected regions\", or clear them",
                ));
            }
            mode => (mode == "everywhere").then(Vec::new),
        },
        quota: Some(QuotaLimits {
            bytes: input::size(request, "size", "Size")?,
            manifests: input::number(request, "manifests", "Manifests")?,
            tags: input::number(request, "tags", "Tags")?,
            repositories: input::number(request, "repositories", "Repositories")?,
        }),
        retention: read_retention(request)?,
        expire: read_expiry(request)?,
        trash_ms: read_trash(request)?,
        gc_grace_ms: input::duration_ms(request, "gc_grace", "GC grace period")?,
    })
}

async fn save(request: PageRequest) -> Result<Outcome, Error> {
    let (prefix, settings) = (input::prefix(&request)?, read_settings(&request)?);
    if request.path == NEW {
        input::require_unused(request.get("prefix"), get(&request, &prefix).await)?;
    }
    Ok(parts::outcome(&policies::put(&request.api, PutPolicy { prefix, settings, inherited: None }).await?))
}

async fn remove_form(request: PageRequest) -> Result<Form, Error> {
    let prefix = input::prefix(&request)?;
    Ok(Form::new(Nav::Policies, format!("Remove the policy of {prefix}"), "Remove policy", parts::POLICIES)
        .intro("The namespace then follows its parent, including the parent's retention rules.")
        .destructive(&prefix)
        .guard(Resource::Policy(prefix)))
}

async fn remove(request: PageRequest) -> Result<Outcome, Error> {
    Ok(parts::outcome(&policies::delete(&request.api, PolicyName { prefix: input::prefix(&request)? }).await?))
}
