//! `[[upstream]]`: a registry that the pull-through cache downloads from.

use domain::units::exact_size;
use policy::{is_within, parse_count};
use proto::admin::{
    AddUpstreamRequest, CheckSettingResponse, PreviewChangeRequest, RemoveUpstreamRequest, UpstreamSettings,
    UpstreamStatus,
};

use super::connection::Connection;
use super::context::{Merge, Transition};
use super::{Kind, Objection, Settings, spell};
use crate::commands::policies::apply::values::{self, duration_ms, word};
use crate::commands::policies::apply::{
    Entries, Environment, Fields, Phase, Request, ResourceId, Section, Step, Table, fields,
};
use crate::value_parsers::bytes;

#[rustfmt::skip]
const KEYS: &[&str] = &[
    "name", "prefix", "via", "allow", "deny", "ttl", "negative_ttl", "timeout", "gone", "size", "unused",
    "unverified_ranges", "reserve", "url", "username", "password_env", "password_file", "credential_helper", "ca_file",
    "realm", "allow_networks", "allow_ports", "allow_http", "skip_check",
];
pub(crate) const SECTION: Section = Section { name: "upstream", label: "upstream", identity: "name", keys: KEYS };

// The defaults of a file. They are sent explicitly, so a second run changes nothing even if a node has other ones.
const TTL_MS: u64 = 5 * 60_000;
const NEGATIVE_TTL_MS: u64 = 30_000;
const TIMEOUT_MS: u64 = 2_000;
const UNUSED_MS: u64 = 30 * 86_400_000;
const KEEP: &str = "keep";
const FOLLOW: &str = "follow";

#[derive(Clone)]
pub(crate) struct Upstream {
    name: String,
    /// The prefix is empty if a file omits it.
    settings: UpstreamSettings,
    connection: Connection,
}

impl Upstream {
    pub(crate) fn stored(status: UpstreamStatus) -> Upstream {
        let UpstreamStatus { name, settings, remote, .. } = status;
        Upstream { name, settings: settings.unwrap_or_default(), connection: Connection::stored(remote) }
    }

    fn complete(self, stored: Option<&Upstream>, comparison: Option<&CheckSettingResponse>) -> Upstream {
        let Upstream { name, mut settings, connection } = self;
        if settings.prefix.is_empty() {
            settings.prefix = stored.map_or_else(|| name.replace(':', "-"), |stored| stored.settings.prefix.clone());
        }
        let connection = connection.complete(stored.map(|stored| &stored.connection), comparison);
        Upstream { name, settings, connection }
    }

    fn fields(&self) -> Fields {
        let settings = &self.settings;
        let own = fields::present([
            ("prefix", fields::text(&settings.prefix)),
            ("via", fields::text(&settings.via)),
            ("allow", fields::items(&settings.allow)),
            ("deny", fields::items(&settings.deny)),
            ("ttl", settings.ttl_ms.and_then(|ms| fields::duration(ms, TTL_MS))),
            ("negative_ttl", settings.negative_ttl_ms.and_then(|ms| fields::duration(ms, NEGATIVE_TTL_MS))),
            ("timeout", settings.timeout_ms.and_then(|ms| fields::duration(ms, TIMEOUT_MS))),
            ("gone", fields::text(&settings.gone).filter(|_| settings.gone != KEEP)),
            ("size", settings.size_bytes.map(|size| exact_size(size).into())),
            ("unused", settings.unused_ms.and_then(|ms| fields::duration(ms, UNUSED_MS))),
            ("unverified_ranges", fields::flag(settings.unverified_ranges)),
            ("reserve", settings.reserve.map(|count| fields::number_or_text(count.to_string()))),
        ]);
        [own, self.connection.fields()].concat()
    }

    fn request(&self, replace: bool) -> AddUpstreamRequest {
        let connection = self.connection.request.clone();
        AddUpstreamRequest {
            name: self.name.clone(),
            connection,
            settings: Some(self.settings.clone()),
            replace,
            keep: Vec::new(),
        }
    }

    fn overlaps(&self, other: &Upstream) -> bool {
        let [own, other] = [self, other].map(|upstream| upstream.settings.prefix.as_str());
        is_within(own, other) || is_within(other, own)
    }
}

pub(crate) struct UpstreamKind;

impl Kind for UpstreamKind {
    fn read(&self, table: &mut Table, environment: &Environment, file: &mut Settings) -> Option<ResourceId> {
        table.require(&["name"]);
        let follows = table.value("gone", |text| values::switch(text, FOLLOW, KEEP)).unwrap_or_default();
        let settings = UpstreamSettings {
            prefix: table
                .value("prefix", |text| values::prefix(&word(text.trim_end_matches('/'))?))
                .unwrap_or_default(),
            via: table.value("via", word).unwrap_or_default(),
            allow: table.list("allow", word).unwrap_or_default(),
            deny: table.list("deny", word).unwrap_or_default(),
            ttl_ms: table.value("ttl", duration_ms).or(Some(TTL_MS)),
            negative_ttl_ms: table.value("negative_ttl", duration_ms).or(Some(NEGATIVE_TTL_MS)),
            timeout_ms: table.value("timeout", duration_ms).or(Some(TIMEOUT_MS)),
            gone: if follows { FOLLOW } else { KEEP }.to_owned(),
            size_bytes: table.value("size", bytes),
            unused_ms: table.value("unused", duration_ms).or(Some(UNUSED_MS)),
            unverified_ranges: table.value("unverified_ranges", values::boolean).unwrap_or_default(),
            reserve: table.value("reserve", parse_count),
        };
        let connection = Connection::read(table, environment);
        let name = table.value("name", word)?;
        let id = SECTION.id(&name);
        file.upstreams.insert(id.clone(), Upstream { name, settings, connection });
        Some(id)
    }

    fn entries(&self, settings: &Settings) -> Entries<Fields> {
        spell(&settings.upstreams, Upstream::fields)
    }

    fn merge(&self, merge: &Merge<'_>, target: &mut Settings) {
        target.upstreams = merge.complete(|all| &all.upstreams, Upstream::complete);
    }

    fn steps(&self, transition: &Transition<'_>, steps: &mut Vec<Step>) {
        for (id, old, new) in transition.writes(|all| &all.upstreams) {
            let step = Step::new(id, Phase::SetUpstreams, Request::Upstream(new.request(old.is_some())));
            steps.push(step.unchecked_if(takes_freed_prefix(transition, new)));
        }
        for (id, _) in transition.removals(|all| &all.upstreams) {
            steps.push(Step::new(id, Phase::RemoveUpstreams, Request::RemoveUpstream(removal(id))));
        }
    }

    fn validate(&self, transition: &Transition<'_>, objections: &mut Vec<Objection>) {
        for (id, old, new) in transition.writes(|all| &all.upstreams) {
            objections.extend(new.connection.validate(id));
            let mut others = transition.target.upstreams.values().filter(|other| other.name != new.name);
            if old.is_some_and(|old| old.settings.prefix != new.settings.prefix) {
                let reason = "the prefix of an upstream cannot change; first run `cluster-cli upstream remove`";
                objections.push(Objection::new(id, "prefix", reason));
            } else if let Some(other) = others.find(|other| other.overlaps(new)) {
                let reason = format!("its prefix overlaps that of the upstream `{}`; choose another one", other.name);
                objections.push(Objection::new(id, "prefix", reason));
            }
        }
    }

    fn previews(&self, transition: &Transition<'_>, previews: &mut Vec<PreviewChangeRequest>) {
        for (id, _) in transition.removals(|all| &all.upstreams) {
            previews.push(PreviewChangeRequest { remove_upstream: Some(removal(id)), ..Default::default() });
        }
        for (_, old, new) in transition.writes(|all| &all.upstreams) {
            if !takes_freed_prefix(transition, new) {
                let request = AddUpstreamRequest { connection: None, ..new.request(old.is_some()) };
                previews.push(PreviewChangeRequest { add_upstream: Some(request), ..Default::default() });
            }
        }
    }

    fn comparisons(&self, file: &Settings, cluster: &Settings) -> Vec<(ResourceId, Request)> {
        let comparison = |(id, declared): (&ResourceId, &Upstream)| {
            let connection = Some(declared.connection.comparison(&cluster.upstreams.get(id)?.connection)?);
            Some((id.clone(), Request::Upstream(AddUpstreamRequest { connection, ..declared.request(true) })))
        };
        file.upstreams.iter().filter_map(comparison).collect()
    }

    fn export_note(&self, id: &ResourceId, cluster: &Settings) -> Option<String> {
        Some(cluster.upstreams.get(id)?.connection.export_note())
    }
}

fn removal(id: &ResourceId) -> RemoveUpstreamRequest {
    RemoveUpstreamRequest { name: id.name.clone(), keep_images: false }
}

/// True if a node would refuse the upstream until this run has removed another one.
fn takes_freed_prefix(transition: &Transition<'_>, new: &Upstream) -> bool {
    transition.removals(|all| &all.upstreams).into_iter().any(|(_, old)| old.overlaps(new))
}
