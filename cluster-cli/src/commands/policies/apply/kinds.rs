//! The kinds of entry that a file can have, and the settings that they make up. Performs no I/O.
//!
//! To add a kind, write a module that implements [`Kind`], list it in [`KINDS`], give it a field in [`Settings`], and
//! let `rpc` read that field and send its requests.

mod connection;
pub(crate) mod context;
pub(crate) mod gates;
pub(crate) mod grants;
pub(crate) mod groups;
pub(crate) mod limits;
pub(crate) mod mirrors;
pub(crate) mod namespaces;
pub(crate) mod policies;
pub(crate) mod robots;
pub(crate) mod roles;
pub(crate) mod scan_database;
pub(crate) mod scan_exceptions;
pub(crate) mod signers;
pub(crate) mod upstreams;
pub(crate) mod webhooks;

use std::collections::{BTreeMap, BTreeSet};

use domain::rate_limit::RateLimit;
use policy::Policies;
use proto::admin::{
    CheckSettingResponse, GateSettings, NewScanException, PreviewChangeRequest, ScanDatabaseSettings, SignerTrust,
};

use self::context::{Merge, Transition};
use super::document::Table;
use super::fields::Fields;
use super::resource::{Entries, ResourceId, Section};
use super::steps::{Request, Step};
use super::values::Environment;

/// In the order of the export and the diff.
pub(crate) const KINDS: [(&Section, &dyn Kind); 14] = [
    (&policies::SECTION, &policies::PolicyKind),
    (&robots::SECTION, &robots::RobotKind),
    (&groups::SECTION, &groups::GroupKind),
    (&grants::SECTION, &grants::GrantKind),
    (&roles::SECTION, &roles::RoleKind),
    (&webhooks::SECTION, &webhooks::WebhookKind),
    (&limits::SECTION, &limits::LimitKind),
    (&upstreams::SECTION, &upstreams::UpstreamKind),
    (&mirrors::SECTION, &mirrors::MirrorKind),
    (&signers::SECTION, &signers::SignerKind),
    (&gates::SECTION, &gates::GateKind),
    (&scan_database::SECTION, &scan_database::ScanDatabaseKind),
    (&scan_exceptions::SECTION, &scan_exceptions::ScanExceptionKind),
    (&namespaces::SECTION, &namespaces::NamespaceKind),
];

pub(crate) type Names = BTreeSet<String>;

/// What a file declares, or a cluster has.
#[derive(Clone, Default)]
pub(crate) struct Settings {
    pub(crate) policies: Policies,
    /// In a cluster, also the robots of users and teams.
    pub(crate) robots: Entries<robots::Robot>,
    pub(crate) groups: Entries<Names>,
    pub(crate) grants: Entries<grants::Grant>,
    pub(crate) roles: Entries<String>,
    pub(crate) webhooks: Entries<webhooks::Webhook>,
    pub(crate) limits: Entries<RateLimit>,
    pub(crate) upstreams: Entries<upstreams::Upstream>,
    pub(crate) mirrors: Entries<mirrors::Mirror>,
    pub(crate) signers: Entries<SignerTrust>,
    pub(crate) gates: Entries<GateSettings>,
    pub(crate) scan_database: Entries<ScanDatabaseSettings>,
    pub(crate) scan_exceptions: Entries<NewScanException>,
    /// In a cluster, only those that were created as such.
    pub(crate) namespaces: Entries<()>,
    pub(crate) removed_namespaces: Names,
    /// A file cannot declare users. An imported one can have a name that looks like that of a user's or team's robot.
    pub(crate) users: Names,
    /// True if these are the settings of a team, as its admin sees them.
    pub(crate) is_team: bool,
    /// The namespaces that the file names as teams, or else the prefixes on which that admin has `admin`.
    pub(crate) administered: Names,
    /// What the other party changed or deleted last: the operators for a team, and otherwise a team.
    pub(crate) foreign: BTreeSet<ResourceId>,
    /// The same, but unaffected by `--take-over` and by the limits of a team's run.
    pub(crate) changed_by_others: BTreeSet<ResourceId>,
    /// For the operators, the settings of teams that their file cannot name.
    pub(crate) team_only: BTreeSet<ResourceId>,
}

impl Settings {
    pub(crate) fn has_account(&self, name: &str) -> bool {
        self.users.contains(name) || self.robots.contains_key(&robots::SECTION.id(name))
    }

    /// True for an account, and for `@GROUP` if the group has members.
    fn has_grantee(&self, name: &str) -> bool {
        match name.strip_prefix('@') {
            Some(group) => self.groups.get(&groups::SECTION.id(group)).is_some_and(|members| !members.is_empty()),
            None => self.has_account(name),
        }
    }

    /// The namespace that confines a team robot or `@` and a team group.
    fn namespace_of<'a>(&self, grantee: &'a str) -> Option<&'a str> {
        let (namespace, _) = domain::role::team_name(grantee.strip_prefix('@').unwrap_or(grantee))?;
        (!self.users.contains(grantee)).then_some(namespace)
    }

    fn is_user_robot(&self, name: &str) -> bool {
        domain::role::is_user_robot_name(name) && !self.users.contains(name)
    }
}

/// What the planner knows about a cluster.
#[derive(Clone, Default)]
pub(crate) struct Snapshot {
    pub(crate) settings: Settings,
    pub(crate) next_retention_ms: Option<u64>,
    /// Unix time.
    pub(crate) now_ms: u64,
    /// The regions that can store blobs, each with its failure domain. Regions that share a bucket have the same one.
    pub(crate) regions: BTreeMap<String, String>,
    /// A node's responses to [`Kind::comparisons`].
    pub(crate) comparisons: Entries<CheckSettingResponse>,
}

/// Why an entry cannot be applied.
pub(crate) struct Objection {
    pub(crate) id: ResourceId,
    /// The key whose line is reported.
    pub(crate) key: &'static str,
    pub(crate) reason: String,
}

impl Objection {
    fn new(id: &ResourceId, key: &'static str, reason: impl Into<String>) -> Objection {
        Objection { id: id.clone(), key, reason: reason.into() }
    }
}

pub(crate) trait Kind {
    /// Adds one entry to `file`. It must accept whatever [`Kind::entries`] can write, so a rule that a stored value may
    /// break belongs in [`Kind::validate`].
    fn read(&self, table: &mut Table, environment: &Environment, file: &mut Settings) -> Option<ResourceId>;

    /// The resources as a file spells them, without secrets. A resource changes if these differ.
    fn entries(&self, settings: &Settings) -> Entries<Fields>;

    /// Sets the resources that the cluster will have.
    fn merge(&self, merge: &Merge<'_>, target: &mut Settings);

    /// Adds the requests that make the changes.
    fn steps(&self, transition: &Transition<'_>, steps: &mut Vec<Step>);

    /// Adds the problems that a node cannot find by checking one request at a time.
    fn validate(&self, _transition: &Transition<'_>, _objections: &mut Vec<Objection>) {}

    fn warnings(&self, _transition: &Transition<'_>) -> Vec<String> {
        Vec::new()
    }

    /// Adds the changes that may delete images.
    fn previews(&self, _transition: &Transition<'_>, _previews: &mut Vec<PreviewChangeRequest>) {}

    /// The requests whose secrets a node compares with the stored ones. An export needs none.
    fn comparisons(&self, _file: &Settings, _cluster: &Settings) -> Vec<(ResourceId, Request)> {
        Vec::new()
    }

    /// True for a resource that a user or a team manages. It is neither exported nor pruned.
    fn is_self_service(&self, _id: &ResourceId, _cluster: &Settings) -> bool {
        false
    }

    fn is_prunable(&self, id: &ResourceId, cluster: &Settings) -> bool {
        !self.is_self_service(id, cluster)
    }

    /// Removes the values that a resource has without declaring them.
    fn without_implied(&self, _id: &ResourceId, _cluster: &Settings, fields: Fields) -> Fields {
        fields
    }

    /// What an export cannot contain, so that another cluster would lack it.
    fn export_note(&self, _id: &ResourceId, _cluster: &Settings) -> Option<String> {
        None
    }
}

fn spell<T>(entries: &Entries<T>, fields: impl Fn(&T) -> Fields) -> Entries<Fields> {
    entries.iter().map(|(id, entry)| (id.clone(), fields(entry))).collect()
}

/// The export's note for an entry that needs `accounts` to exist.
fn note_on_accounts<'a>(cluster: &Settings, accounts: impl IntoIterator<Item = &'a String>) -> Option<String> {
    let is_exported = |name: &str| {
        !cluster.users.contains(name) && !cluster.is_user_robot(name) && cluster.namespace_of(name).is_none()
    };
    let mut absent = accounts.into_iter().filter(|name| cluster.has_account(name) && !is_exported(name));
    let first = absent.next().filter(|_| !cluster.is_team)?;
    Some(match absent.count() {
        0 => format!("Another cluster first needs the account {first}."),
        more => format!("Another cluster first needs the account {first}, and {more} more."),
    })
}
