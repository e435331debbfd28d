//! `[[robot]]`: an account for automation, which logs in with a secret or as a CI identity.

use std::collections::BTreeMap;

use credentials::{Federation, hash_robot_secret, new_robot_secret};
use domain::role::{is_user_robot_name, team_name};
use domain::units::exact_duration;
use proto::admin::{CheckSettingResponse, Principal, RemovePrincipalRequest, SetPrincipalRequest};
use toml::Value;

use super::context::{Merge, Transition};
use super::{Kind, Objection, Settings, spell};
use crate::commands::policies::apply::values::{self, word};
use crate::commands::policies::apply::{
    Entries, Environment, Fields, Phase, Request, ResourceId, Section, Step, Table, fields,
};
use crate::commands::robot::{DEFAULT_ROBOT_TTL_MS, NEVER_MS, stored_federation};
use crate::value_parsers::duration_ms;

const KEYS: &[&str] = &["name", "ttl", "overlap", "secret_env", "secret_file", "issuer", "audience", "claims"];
pub(crate) const SECTION: Section = Section { name: "robot", label: "robot", identity: "name", keys: KEYS };

/// A cluster errs on the late side when it sets an expiry, and that must not count as a longer lifetime.
const TTL_TOLERANCE_MS: u64 = 3_600_000;
/// A cluster stores a robot's secret under a fast hash, which protects only a long random one.
const SECRET_LENGTH_MIN: usize = 32;
const SECRET_LENGTH_MAX: usize = 512;

#[derive(Clone, Default)]
pub(crate) struct Robot {
    /// `None` if the robot logs in with a secret.
    identity: Option<Federation>,
    /// The hash of the secret that a file refers to.
    secret_hash: Option<String>,
    /// The time that a stored robot has left.
    left_ms: u64,
    /// The lifetime that a file declares. In a target, the one that the run sets.
    ttl_ms: Option<u64>,
    /// In a target, true if the run replaces the secret or CI identity.
    has_new_credential: bool,
    /// How long a secret that the run replaces keeps working.
    overlap_ms: u64,
}

impl Robot {
    pub(crate) fn stored(account: Principal) -> Robot {
        let left_ms = account.left_ms.unwrap_or(NEVER_MS);
        let identity = stored_federation(account);
        Robot { identity, left_ms, ..Robot::default() }
    }

    /// A lifetime starts with a new robot or a new secret. Otherwise it only gets shorter, or ends up unlimited.
    fn complete(self, stored: Option<&Robot>, comparison: Option<&CheckSettingResponse>) -> Robot {
        let Some(stored) = stored else {
            return Robot { ttl_ms: self.ttl_ms.or(Some(DEFAULT_ROBOT_TTL_MS)), has_new_credential: true, ..self };
        };
        let has_new_credential =
            self.identity != stored.identity || comparison.is_some_and(|found| !found.changed_secrets.is_empty());
        let ttl_ms = match self.ttl_ms {
            declared if has_new_credential && self.identity.is_none() => {
                declared.or((stored.left_ms != NEVER_MS).then_some(DEFAULT_ROBOT_TTL_MS))
            }
            Some(NEVER_MS) => Some(NEVER_MS),
            declared => declared.filter(|ttl_ms| stored.left_ms.saturating_sub(*ttl_ms) > TTL_TOLERANCE_MS),
        };
        Robot { left_ms: stored.left_ms, ttl_ms, has_new_credential, ..self }
    }

    /// The time that is left is not a field, because it changes by itself.
    fn fields(&self) -> Fields {
        let ttl_ms = self.ttl_ms.or((self.left_ms == NEVER_MS).then_some(NEVER_MS));
        let ttl = ttl_ms.map(|ms| if ms == NEVER_MS { "never".to_owned() } else { exact_duration(ms) });
        let identity = self.identity.as_ref();
        let claims = identity.map(|identity| identity.claims.clone()).filter(|claims| !claims.is_empty());
        fields::present([
            ("issuer", identity.and_then(|identity| fields::text(&identity.issuer))),
            ("audience", identity.and_then(|identity| fields::text(&identity.audience))),
            ("claims", claims.map(Value::from)),
            ("ttl", ttl.map(Value::String)),
        ])
    }
}

pub(crate) struct RobotKind;

impl Kind for RobotKind {
    fn read(&self, table: &mut Table, environment: &Environment, file: &mut Settings) -> Option<ResourceId> {
        table.require(&["name"]);
        let robot = Robot {
            identity: read_identity(table),
            secret_hash: environment.secret(table, "secret", hash_secret),
            ttl_ms: table.value("ttl", parse_ttl),
            overlap_ms: table.value("overlap", duration_ms).unwrap_or_default(),
            ..Robot::default()
        };
        if robot.identity.is_some() && robot.secret_hash.is_some() {
            table.reject("issuer", "a CI identity has no secret; remove either `issuer` or the secret");
        }
        let id = SECTION.id(&table.value("name", parse_name)?);
        file.robots.insert(id.clone(), robot);
        Some(id)
    }

    fn entries(&self, settings: &Settings) -> Entries<Fields> {
        spell(&settings.robots, Robot::fields)
    }

    fn merge(&self, merge: &Merge<'_>, target: &mut Settings) {
        target.robots = merge.complete(|all| &all.robots, Robot::complete);
    }

    fn steps(&self, transition: &Transition<'_>, steps: &mut Vec<Step>) {
        for (id, old, new) in transition.writes(|all| &all.robots) {
            let declared = new.identity.as_ref().map(Federation::encode).or_else(|| new.secret_hash.clone());
            let (robot_secret, hash) = (new.has_new_credential && declared.is_none()).then(new_robot_secret).unzip();
            let request = SetPrincipalRequest {
                name: id.name.clone(),
                is_new: old.is_none(),
                kept: declared.or(hash).filter(|_| new.has_new_credential).unwrap_or_default(),
                groups: None,
                ttl_ms: new.ttl_ms,
                overlap_ms: if old.is_some() && new.has_new_credential { new.overlap_ms } else { 0 },
            };
            steps.push(Step { robot_secret, ..Step::new(id, Phase::SetRobots, Request::Principal(request)) });
        }
        for (id, _) in transition.removals(|all| &all.robots) {
            let request = RemovePrincipalRequest { name: id.name.clone() };
            steps.push(Step::new(id, Phase::RemoveRobots, Request::RemovePrincipal(request)));
        }
    }

    fn validate(&self, transition: &Transition<'_>, objections: &mut Vec<Objection>) {
        for (id, _, new) in transition.writes(|all| &all.robots) {
            if transition.current().users.contains(&id.name) {
                objections.push(Objection::new(id, "name", "a user has this name; choose another one"));
            }
            let identity = new.identity.as_ref().filter(|_| new.has_new_credential);
            if identity.is_some_and(|identity| Federation::decode(&identity.encode()).is_none()) {
                let reason = "a CI identity needs an https:// `issuer` and 1 to 32 `claims`, in at most 8 KiB";
                objections.push(Objection::new(id, "issuer", reason));
            }
        }
    }

    fn warnings(&self, transition: &Transition<'_>) -> Vec<String> {
        let is_expired = |robot: &Robot| robot.left_ms == 0 && robot.ttl_ms.is_none();
        let declared = transition.file.robots.keys();
        let expired = declared.filter(|id| transition.target.robots.get(*id).is_some_and(is_expired));
        let advice = "renew it with `cluster-cli robot renew`, or give it a new secret in the file";
        expired.map(|id| format!("{id} has expired, and stays so; {advice}")).collect()
    }

    fn comparisons(&self, file: &Settings, cluster: &Settings) -> Vec<(ResourceId, Request)> {
        let comparison = |(id, declared): (&ResourceId, &Robot)| {
            let kept = declared.secret_hash.clone().filter(|_| cluster.robots.contains_key(id))?;
            let request = SetPrincipalRequest { name: id.name.clone(), kept, ..Default::default() };
            Some((id.clone(), Request::Principal(request)))
        };
        file.robots.iter().filter_map(comparison).collect()
    }

    fn is_self_service(&self, id: &ResourceId, cluster: &Settings) -> bool {
        cluster.is_user_robot(&id.name) || (cluster.namespace_of(&id.name).is_some() && !cluster.is_team)
    }

    fn export_note(&self, id: &ResourceId, cluster: &Settings) -> Option<String> {
        let note = "Its secret is not exported. Another cluster generates one, unless you add `secret_env`.";
        cluster.robots.get(id)?.identity.is_none().then(|| note.to_owned())
    }
}

/// A token must match these values exactly, so they keep their spaces.
fn read_identity(table: &mut Table) -> Option<Federation> {
    let mut claims = BTreeMap::new();
    for (name, node) in table.pairs("claims", "{ repository = \"example/app\" }") {
        claims.extend(table.record("claims", node.verbatim(word)).map(|value| (name.clone(), value)));
    }
    let audience = table.verbatim("audience", |text| Ok(text.to_owned())).unwrap_or_default();
    if table.has("claims") || table.has("audience") {
        table.require(&["issuer"]);
    }
    Some(Federation { issuer: table.verbatim("issuer", word)?, audience, claims })
}

fn parse_name(text: &str) -> Result<String, String> {
    if is_user_robot_name(text) || team_name(text).is_some() { Ok(text.to_owned()) } else { values::name(text) }
}

fn parse_ttl(text: &str) -> Result<u64, String> {
    if text.eq_ignore_ascii_case("never") { Ok(NEVER_MS) } else { duration_ms(text) }
}

fn hash_secret(text: &str) -> Result<String, String> {
    let secret = text.trim();
    let has_valid_length = (SECRET_LENGTH_MIN..=SECRET_LENGTH_MAX).contains(&secret.len());
    if has_valid_length && secret.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(hash_robot_secret(secret));
    }
    Err(format!(
        "a robot's secret must be {SECRET_LENGTH_MIN} to {SECRET_LENGTH_MAX} random ASCII characters without spaces; \
         generate one with `openssl rand -hex 32`"
    ))
}
