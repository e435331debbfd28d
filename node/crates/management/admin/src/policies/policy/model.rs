//! Converts between the `policy` crate's model and the state machine's rows and commands.

use std::collections::{BTreeMap, BTreeSet};

use domain::RegionId;
use domain::repository::prefix_argument;
use itertools::Itertools as _;
use policy::{Policies, PolicySettings, QuotaLimits, Setting, describe_prefix};
use state::command::{Inherit, SetPolicy};
use state::rows::{Placement, Policy, Quota};
use state::view::{Error as StateError, View};

use crate::error::{Error, ErrorKind, Step};
use crate::parse::{check_prefix, parse_durability, parse_repository};
use crate::policies::retention;
use crate::types::SetPolicyRequest;

/// A request may not have been validated yet, and an invalid prefix has no policy.
fn is_prefix(text: &str) -> bool {
    text.is_empty() || parse_repository(text).is_ok()
}

/// Reads the policies at, above and under `prefixes`. The empty prefix selects all.
pub fn read(view: &View, prefixes: &[&str]) -> Result<Policies, StateError> {
    let valid = prefixes.iter().copied().filter(|prefix| is_prefix(prefix));
    let mut names = BTreeSet::new();
    // A parent comes first, and includes what is under its children.
    for prefix in BTreeSet::from_iter(valid) {
        if names.insert(prefix.to_owned()) {
            names.extend(view.policy_prefixes(&Policy::start_of_nested(prefix))?);
        }
    }
    read_with_parents(view, names.iter().map(String::as_str))
}

/// Reads the policies at and above `names`, which is enough to resolve their settings.
pub(crate) fn read_with_parents<'a>(view: &View, names: impl Iterator<Item = &'a str>) -> Result<Policies, StateError> {
    let related =
        BTreeSet::from_iter(names.filter(|name| is_prefix(name)).flat_map(policy::ancestors).map(str::to_owned));
    let meta = view.meta()?;
    let regions = view.regions()?;
    let inheriting = if view.is_inheriting_placement()? { view.placement_move()?.map(|row| row.prefix) } else { None };
    let names = |placement: &Placement| {
        let listed = regions.iter().filter(|row| *placement != Placement::Everywhere && placement.includes(row.id));
        listed.map(|region| region.name.to_string()).sorted().collect()
    };
    let limits = |Quota { bytes, manifests, tags, repositories }| QuotaLimits { bytes, manifests, tags, repositories };
    let mut own = BTreeMap::new();
    for prefix in related {
        let Some(stored) = view.stored_policy(&prefix)? else { continue };
        let is_own = view.own_settings(&prefix)?;
        let (trash_prefix, trash_ms) = view.trash_period(&prefix)?;
        let settings = PolicySettings {
            durability: is_own.durability.then(|| stored.policy.durability.to_string()),
            sparse: is_own.sparse.then_some(stored.policy.sparse),
            schema1: stored.schema1,
            immutable_tags: is_own.immutable_tags.then_some(stored.policy.immutable_tags),
            placement: stored.placement.as_ref().filter(|_| inheriting.as_ref() != Some(&prefix)).map(names),
            strict_residency: stored.strict_residency,
            quota: stored.quota.map(|row| limits(row.allowed)),
            retention: stored.retention.map(|row| retention::rule_to_api(row.retention).into()),
            expire: stored.expire.map(retention::expiry_to_api),
            trash_ms: trash_ms.filter(|_| trash_prefix == prefix),
            scan: stored.scan,
            gc_grace_ms: meta.as_ref().filter(|_| prefix.is_empty()).map(|meta| meta.gc_grace_ms),
        };
        own.insert(prefix, settings);
    }
    let caches = view.upstreams()?.into_iter().map(|upstream| upstream.prefix).collect();
    Ok(Policies { own, caches, default_trash_ms: view.default_trash_ms()? })
}

pub(crate) fn storage_regions(view: &View) -> Result<usize, StateError> {
    Ok(view.regions()?.iter().filter(|region| !region.is_witness()).count())
}

/// Validates a request against `policies`, and applies it to them.
pub(crate) fn to_command(view: &View, policies: &mut Policies, request: &SetPolicyRequest) -> Result<SetPolicy, Error> {
    let prefix = &request.prefix;
    if request.remove && (prefix.is_empty() || !policies.own.contains_key(prefix)) {
        let message = format!("`{prefix:.255}` has no policy of its own that can be removed");
        let kind = if prefix.is_empty() { ErrorKind::Rejected } else { ErrorKind::UnknownTarget };
        return Err(Error::new(kind, message, Step::Policy.by("run `cluster-cli policy show` to list the policies")));
    }
    check_prefix(prefix)?;
    let named = PolicySettings::from_request(request);
    check_inherit(request, &named)?;
    named.check()?;
    policies.apply(request);
    if named.strict_residency == Some(true) && policies.effective(prefix).placement.is_empty() {
        let scope = describe_prefix(prefix);
        let message = format!("strict residency needs a list of regions, but the placement of {scope} is everywhere");
        let argument = prefix_argument(prefix);
        let hint = format!("set both: cluster-cli policy set {argument} --placement REGION,REGION --residency strict");
        return Err(Error::invalid(message, hint));
    }
    let inherits = |setting: Setting| setting.is_inherited_by(request) && !named.has(setting);
    let inherit = Inherit {
        placement: inherits(Setting::Placement),
        retention: inherits(Setting::Retention),
        trash: inherits(Setting::Trash),
        schema1: inherits(Setting::Schema1),
        durability: inherits(Setting::Durability),
        sparse: inherits(Setting::Sparse),
        immutable_tags: inherits(Setting::ImmutableTags),
        residency: inherits(Setting::Residency),
        scan: inherits(Setting::Scan),
        expire: inherits(Setting::Expire),
    };
    Ok(SetPolicy {
        prefix: prefix.clone(),
        durability: named.durability.as_deref().map(parse_durability).transpose()?,
        sparse: named.sparse,
        immutable_tags: named.immutable_tags,
        gc_grace_ms: named.gc_grace_ms,
        placement: named.placement.map(|names| parse_placement(view, &names)).transpose()?,
        quota: request.quota.map(retention::quota_from_api),
        retention: request.retention.clone().map(retention::rule_from_api),
        remove: request.remove,
        trash_ms: named.trash_ms,
        inherit,
        schema1: named.schema1,
        strict_residency: named.strict_residency,
        scan: named.scan,
        expire: named.expire.map(retention::expiry_from_api),
    })
}

fn check_inherit(request: &SetPolicyRequest, named: &PolicySettings) -> Result<(), Error> {
    let is_valid = |name: &str| Setting::inheritable().any(|setting| setting.name() == name && !named.has(setting));
    let Some(name) = request.inherit.iter().find(|name| !is_valid(name)) else { return Ok(()) };
    let choices = Setting::inheritable().map(Setting::name).join(", ");
    let hint = format!("choose from {choices}, and do not set it in the same request");
    Err(Error::invalid(format!("cannot inherit `{name:.100}`"), hint))
}

/// Resolves region names. An empty list means every region.
pub(crate) fn parse_placement(view: &View, names: &[String]) -> Result<Placement, Error> {
    let regions = view.regions()?;
    let id = |name: &String| {
        let region = regions.iter().find(|region| region.name.as_str() == name);
        region.map(|region| region.id).ok_or_else(|| Error::unknown_region(name))
    };
    let assigned: BTreeSet<RegionId> = names.iter().map(id).collect::<Result<_, _>>()?;
    Ok(if assigned.is_empty() { Placement::Everywhere } else { Placement::Regions(assigned) })
}
