//! Creates robots together with their first grant, and renews, edits, disables and deletes them.

use api::resources::robots::{self, Federation, PutRobot, RenewRobot, Robot, RobotLogin, RobotName};
use api::{Access, Error, Operation, Resource};
use domain::RepositoryName;
use domain::role::team_name;
use domain::units::exact_duration;
use maud::{Html, html};

use super::{grants, groups, input, issuers, parts};
use crate::{Field, Form, NamespaceTab, Nav, Outcome, PageRequest, Route, action, ui};

pub(super) const NEW: &str = "/console/admin/robot/new";
pub(super) const NEW_OWN: &str = "/console/account/robot/new";
const NEW_TEAM: &str = "/console/robot/new";
pub(super) const EDIT: &str = "/console/robot/edit";
pub(super) const RENEW: &str = "/console/robot/renew";
pub(super) const DELETE: &str = "/console/robot/delete";
pub(super) const DISABLE: &str = "/console/robot/disable";
pub(super) const ENABLE: &str = "/console/robot/enable";

pub(super) fn actions() -> [Route; 8] {
    [
        action::route(NEW, Access::Account, new_form, create),
        action::route(NEW_OWN, Access::Account, new_form, create),
        action::route(NEW_TEAM, Access::Account, team_form, create),
        action::route(EDIT, Access::Account, change_form, edit),
        action::route(RENEW, Access::Account, change_form, renew),
        action::route(DELETE, Access::Account, change_form, delete),
        action::route(DISABLE, Access::Account, change_form, set_disabled),
        action::route(ENABLE, Access::Account, change_form, set_disabled),
    ]
}

/// The form for a new team robot.
pub(crate) fn new_url(namespace: &str) -> String {
    ui::url(NEW_TEAM, &[("namespace", namespace)])
}

pub(super) async fn get(request: &PageRequest, name: &str) -> Result<Robot, Error> {
    robots::get(&request.api, RobotName { robot: name.to_owned() }).await
}

/// The viewer's name or the team's namespace is put in front of the entered name.
fn new_name(request: &PageRequest) -> Result<String, Error> {
    let (name, owner) = (request.get("name"), format!("{}+", request.api.require_account()?));
    Ok(match request.path.as_str() {
        NEW_OWN if !name.starts_with(&owner) => owner + name,
        NEW_TEAM => input::name_in_namespace(request, name),
        _ => name.to_owned(),
    })
}

fn lifetime_field() -> Field {
    Field::text("ttl", "Expires after").value("90d").required().help("Such as `12h`, `90d` or `365d`.")
}

fn login_fields(issuer: Field) -> [Field; 5] {
    let claims_help = "One per line, such as `ref=refs/heads/main`. Include one that names your repository or project.";
    [
        Field::heading("Login"),
        Field::radios("login", "Logs in with", [("", "A secret"), ("oidc", "OIDC tokens of a CI system")]).value(""),
        issuer.half(),
        Field::text("audience", "Audience").placeholder("This cluster").half(),
        Field::textarea("claims", "Required claims").help(claims_help),
    ]
}

async fn new_form(request: PageRequest) -> Result<Form, Error> {
    let is_own = request.path == NEW_OWN;
    let (form, name_help) = if is_own {
        let form = Form::new(Nav::Account, "New robot", "Create robot", parts::ACCOUNT);
        let help = format!("It logs in as `{}+NAME`.", request.api.require_account()?);
        (form.intro("Your robot never has more permissions than you, and is deleted with your account."), help)
    } else {
        request.api.authorize(Operation::SetPrincipal)?;
        let form = Form::new(Nav::People, "New robot", "Create robot", parts::people_url("robots"));
        (form.intro("A login for a pipeline or a cluster."), "Letters, digits and `. _ - @`".to_owned())
    };
    let login = login_fields(Field::text("issuer", "Issuer URL").placeholder("https://ci.example.com"));
    Ok(form
        .guard(Resource::Principal(new_name(&request)?))
        .fields([Field::text("name", "Name").required().help(&name_help).half(), lifetime_field().half()])
        .fields([Field::heading("Access"), grants::namespace_field(&request).await?])
        .fields(grants::permission_fields(None, &[]))
        .fields(login.into_iter().filter(|_| !is_own)))
}

async fn team_form(request: PageRequest) -> Result<Form, Error> {
    let namespace = request.get("namespace");
    request.api.authorize_namespace(namespace, Operation::SetPrincipal)?;
    let approved = issuers::urls_for(&request, namespace).await?;
    let login = match approved.first() {
        Some(first) => {
            let issuer = Field::select("issuer", "Issuer URL", approved.iter().map(|url| (url, url)));
            Vec::from(login_fields(issuer.value(first)))
        }
        None => {
            let help = "The robot gets a secret. To log in without one, ask an operator to approve your CI system.";
            vec![Field::heading("Login").help(help)]
        }
    };
    let name_help = format!("Lower-case letters, digits and `. _ -`. It logs in as `{namespace}/NAME`.");
    let prefix = Field::text("prefix", "Namespace or repository")
        .value(namespace)
        .required()
        .help(&format!("`{namespace}`, or something under it."));
    Ok(Form::new(Nav::Namespaces, "New robot", "Create robot", NamespaceTab::ROBOTS.url(namespace))
        .intro(ui::prose(&format!("The robot belongs to `{namespace}`, and stays when you leave.")))
        .guard(Resource::Principal(new_name(&request)?))
        .fields([Field::text("name", "Name").required().help(&name_help).half(), lifetime_field().half()])
        .fields([Field::heading("Access"), prefix])
        .fields(grants::permission_fields(None, &[]))
        .fields(login))
}

fn read(request: &PageRequest, name: &str) -> Result<PutRobot, Error> {
    let federation = match request.get("login") {
        "oidc" => Some(Federation {
            issuer: request.get("issuer").to_owned(),
            audience: request.get("audience").to_owned(),
            claims: input::pairs(request, "claims", '=')?,
        }),
        _ => None,
    };
    let ttl_ms = input::duration_ms(request, "ttl", "Expires after")?;
    let robot = PutRobot { robot: name.to_owned(), ttl_ms, federation, ..PutRobot::default() };
    if request.get("prefix").is_empty() {
        return Ok(robot);
    }
    Ok(PutRobot {
        prefix: Some(input::prefix(request)?),
        permissions: request.all("permissions"),
        tags: input::words(request, "tags"),
        ..robot
    })
}

async fn create(request: PageRequest) -> Result<Outcome, Error> {
    let name = new_name(&request)?;
    input::require_unused(&name, get(&request, &name).await)?;
    let robot = read(&request, &name)?;
    let warning = access_warning(&request, &robot);
    let mut change = robots::put(&request.api, robot).await?;
    change.warn(admin::types::WarningCode::NoEffect, warning);
    let outcome = parts::outcome_with(&change, credentials(&change.result));
    Ok(outcome.next("Continue", parts::named(parts::ROBOT, &name)))
}

/// Says why a new robot will have less access than it seems to.
fn access_warning(request: &PageRequest, robot: &PutRobot) -> Option<String> {
    let Some(prefix) = &robot.prefix else {
        return Some("no namespace was entered, so grant access later on the robot's page".to_owned());
    };
    let repository = RepositoryName::parse(prefix).ok().filter(|_| request.path == NEW_OWN)?;
    let own: Vec<_> = request.viewer.permissions(&repository).actions.names().collect();
    let missing = robot.permissions.iter().find(|permission| !own.contains(&permission.as_str()))?;
    Some(format!("you may not {missing} in `{repository}`, so your robot may not either. Ask an admin for access"))
}

fn credentials(RobotLogin { secret, docker_login, pull_secret, audience }: &RobotLogin) -> Html {
    let login_help = match audience {
        Some(audience) => {
            format!("In the job, set `ID_TOKEN` to an ID token for the audience `{audience}`, and log in")
        }
        None => "Log in with it".to_owned(),
    };
    html! {
        @if let Some(secret) = secret { (parts::secret("Secret", secret)) }
        @if let Some(line) = docker_login {
            div.field #login-command { p.help { (ui::prose(&login_help)) } (ui::command(line)) }
        }
        @if let Some(manifest) = pull_secret {
            div.field #pull-secret {
                p.help { (ui::prose("Kubernetes pull secret: `kubectl apply` it, and name it in `imagePullSecrets`")) }
                (ui::copyable("pull secret", manifest))
            }
        }
    }
}

async fn change_form(request: PageRequest) -> Result<Form, Error> {
    let Robot { name, namespace, groups, federation, lifetime_ms, .. } = get(&request, request.get("name")).await?;
    let (nav, back_url) = (parts::robot_home(&request, namespace.as_deref()).0, parts::named(parts::ROBOT, &name));
    let form = |title: &str, submit_label: &str| {
        Form::new(nav, format!("{title} {name}"), submit_label, &back_url).edits(Resource::Principal(name.clone()))
    };
    let lifetime = Field::text("ttl", "Expires after").values(lifetime_ms.map(exact_duration));
    let lifetime = lifetime.placeholder("As before").help("Such as `12h`, `90d` or `365d`.");
    Ok(match request.path.as_str() {
        EDIT => {
            request.api.authorize(Operation::SetPrincipal)?;
            form("Groups of", "Save groups").field(groups::membership_field(&groups))
        }
        RENEW if federation.is_some() => form("Renew", "Renew robot").field(lifetime),
        RENEW => form("Renew", "Renew robot")
            .intro("Issues a new secret. Without an overlap, the current one stops working immediately.")
            .field(lifetime)
            .field(Field::text("overlap", "Overlap").help("How long the current secret keeps working, such as `24h`."))
            .destructive(&name),
        DISABLE => form("Disable robot", "Disable robot").intro("Ends all access of the robot immediately."),
        ENABLE => form("Enable robot", "Enable robot").intro("The robot logs in as it did before."),
        _ => form("Delete robot", "Delete robot").intro("Also deletes its grants. Its images stay.").destructive(&name),
    })
}

async fn edit(request: PageRequest) -> Result<Outcome, Error> {
    let (robot, groups) = (request.get("name").to_owned(), Some(input::words(&request, "groups")));
    Ok(parts::outcome(&robots::put(&request.api, PutRobot { robot, groups, ..PutRobot::default() }).await?))
}

async fn set_disabled(request: PageRequest) -> Result<Outcome, Error> {
    let robot = request.get("name").to_owned();
    let input = PutRobot { robot, disabled: Some(request.path == DISABLE), ..PutRobot::default() };
    Ok(parts::outcome(&robots::put(&request.api, input).await?))
}

async fn renew(request: PageRequest) -> Result<Outcome, Error> {
    let (name, ttl_ms) = (request.get("name"), input::duration_ms(&request, "ttl", "Expires after")?);
    let overlap_ms = input::duration_ms(&request, "overlap", "Overlap")?;
    let change = robots::renew(&request.api, RenewRobot { robot: name.to_owned(), ttl_ms, overlap_ms }).await?;
    Ok(parts::outcome_with(&change, credentials(&change.result)))
}

async fn delete(request: PageRequest) -> Result<Outcome, Error> {
    let name = request.get("name");
    let change = robots::delete(&request.api, RobotName { robot: name.to_owned() }).await?;
    let (.., home) = parts::robot_home(&request, team_name(name).map(|(namespace, _)| namespace));
    Ok(parts::outcome(&change).next("Continue", home))
}
