//! `[[mirror]]`: push replication of a prefix to another registry.

use proto::admin::change_mirror_request::Change;
use proto::admin::{AddMirrorRequest, ChangeMirrorRequest, CheckSettingResponse, MirrorSettings, MirrorStatus};

use super::connection::Connection;
use super::context::{Merge, Transition};
use super::{Kind, Objection, Settings, spell};
use crate::commands::mirror::default_name;
use crate::commands::policies::apply::values::{self, boolean, word};
use crate::commands::policies::apply::{
    Entries, Environment, Fields, Phase, Request, ResourceId, Section, Step, Table, fields,
};

#[rustfmt::skip]
const KEYS: &[&str] = &[
    "name", "prefix", "deletes", "strip_prefix", "via", "url", "username", "password_env", "password_file",
    "credential_helper", "ca_file", "realm", "allow_networks", "allow_ports", "allow_http", "skip_check",
];
pub(crate) const SECTION: Section = Section { name: "mirror", label: "mirror", identity: "name", keys: KEYS };

#[derive(Clone)]
pub(crate) struct Mirror {
    settings: MirrorSettings,
    connection: Connection,
}

impl Mirror {
    pub(crate) fn stored(status: MirrorStatus) -> Mirror {
        Mirror { settings: status.settings.unwrap_or_default(), connection: Connection::stored(status.remote) }
    }

    fn complete(self, stored: Option<&Mirror>, comparison: Option<&CheckSettingResponse>) -> Mirror {
        let connection = self.connection.complete(stored.map(|stored| &stored.connection), comparison);
        Mirror { settings: self.settings, connection }
    }

    fn fields(&self) -> Fields {
        let own = fields::present([
            ("prefix", Some(self.settings.prefix.as_str().into())),
            ("deletes", fields::flag(self.settings.deletes)),
            ("strip_prefix", fields::flag(self.settings.strip_prefix)),
            ("via", fields::text(&self.settings.via)),
        ]);
        [own, self.connection.fields()].concat()
    }

    fn request(&self, id: &ResourceId, replace: bool) -> AddMirrorRequest {
        let connection = self.connection.request.clone();
        AddMirrorRequest {
            name: id.name.clone(),
            connection,
            settings: Some(self.settings.clone()),
            replace,
            keep: Vec::new(),
        }
    }
}

pub(crate) struct MirrorKind;

impl Kind for MirrorKind {
    fn read(&self, table: &mut Table, environment: &Environment, file: &mut Settings) -> Option<ResourceId> {
        table.require(&["prefix"]);
        let name = table.value("name", word);
        let connection = Connection::read(table, environment);
        let settings = MirrorSettings {
            deletes: table.value("deletes", boolean).unwrap_or_default(),
            strip_prefix: table.value("strip_prefix", boolean).unwrap_or_default(),
            via: table.value("via", word).unwrap_or_default(),
            prefix: table.value("prefix", |text| values::prefix(text.trim_end_matches('/')))?,
        };
        let id = SECTION.id(&name.unwrap_or_else(|| default_name(&settings.prefix)));
        file.mirrors.insert(id.clone(), Mirror { settings, connection });
        Some(id)
    }

    fn entries(&self, settings: &Settings) -> Entries<Fields> {
        spell(&settings.mirrors, Mirror::fields)
    }

    fn merge(&self, merge: &Merge<'_>, target: &mut Settings) {
        target.mirrors = merge.complete(|all| &all.mirrors, Mirror::complete);
    }

    fn steps(&self, transition: &Transition<'_>, steps: &mut Vec<Step>) {
        for (id, _) in transition.removals(|all| &all.mirrors) {
            let request = ChangeMirrorRequest { name: id.name.clone(), change: Some(Change::Remove(true)) };
            steps.push(Step::new(id, Phase::StopMirrors, Request::ChangeMirror(request)));
        }
        for (id, old, new) in transition.writes(|all| &all.mirrors) {
            let stops_deleting = old.is_some_and(|old| old.settings.deletes) && !new.settings.deletes;
            let phase = if stops_deleting { Phase::StopMirrors } else { Phase::SetMirrors };
            steps.push(Step::new(id, phase, Request::Mirror(new.request(id, old.is_some()))));
        }
    }

    fn validate(&self, transition: &Transition<'_>, objections: &mut Vec<Objection>) {
        for (id, _, new) in transition.writes(|all| &all.mirrors) {
            objections.extend(new.connection.validate(id));
            if !new.connection.has_url() {
                objections.push(Objection::new(id, "url", "it does not exist yet, so it needs `url`"));
            }
        }
    }

    fn comparisons(&self, file: &Settings, cluster: &Settings) -> Vec<(ResourceId, Request)> {
        let comparison = |(id, declared): (&ResourceId, &Mirror)| {
            let connection = Some(declared.connection.comparison(&cluster.mirrors.get(id)?.connection)?);
            Some((id.clone(), Request::Mirror(AddMirrorRequest { connection, ..declared.request(id, true) })))
        };
        file.mirrors.iter().filter_map(comparison).collect()
    }

    fn export_note(&self, id: &ResourceId, cluster: &Settings) -> Option<String> {
        Some(cluster.mirrors.get(id)?.connection.export_note())
    }
}
