//! Creates robots together with their first grant, and renews, edits and deletes them.

use admin::operation::Operation;
use api::resources::robots::{self, Federation, PutRobot, RenewRobot, Robot, RobotName};
use api::{Change, Error, Precondition, Secret};
use domain::RepositoryName;
use maud::{Markup, html};
use state::Resource;

use super::{grants, groups, input, parts};
use crate::action::{self, Form, Outcome};
use crate::form::Field;
use crate::page::Nav;
use crate::request::PageRequest;
use crate::route::Route;
use crate::ui;

pub(super) const NEW: &str = "/console/admin/robot/new";
pub(super) const NEW_OWN: &str = "/console/account/robot/new";
pub(super) const EDIT: &str = "/console/robot/edit";
pub(super) const RENEW: &str = "/console/robot/renew";
pub(super) const DELETE: &str = "/console/robot/delete";

pub(super) fn actions() -> [Route; 5] {
    [
        action::route(NEW, new_form, create),
        action::route(NEW_OWN, new_form, create),
        action::route(EDIT, change_form, edit),
        action::route(RENEW, change_form, renew),
        action::route(DELETE, change_form, delete),
    ]
}

pub(super) async fn get(request: &PageRequest, name: &str) -> Result<Robot, Error> {
    robots::get(&request.api, RobotName { robot: name.to_owned() }).await
}

/// On the account page, the viewer's name is put in front of the entered one.
fn new_name(request: &PageRequest) -> Result<String, Error> {
    let (name, owner) = (request.get("name"), format!("{}+", request.api.require_account()?));
    Ok(if request.path == NEW_OWN && !name.starts_with(&owner) { owner + name } else { name.to_owned() })
}

fn lifetime_field() -> Field {
    Field::text("ttl", "Expires after").value("90d").required().help("Such as `12h`, `90d` or `365d`.")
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
    let login = [
        Field::heading("Login"),
        Field::radios("login", "Logs in with", [("", "A secret"), ("oidc", "OIDC tokens of a CI system")]).value(""),
        Field::text("issuer", "Issuer").placeholder("https://ci.example.com").half(),
        Field::text("audience", "Audience").placeholder("This cluster").half(),
        Field::textarea("claims", "Required claims").help("One per line, such as `ref=refs/heads/main`."),
    ];
    Ok(form
        .guard(Resource::Principal(new_name(&request)?))
        .fields([Field::text("name", "Name").required().help(&name_help).half(), lifetime_field().half()])
        .fields([Field::heading("Access"), grants::namespace_field(&request).await?])
        .fields(grants::permission_fields(None, false))
        .fields(login.into_iter().filter(|_| !is_own)))
}

async fn create(request: PageRequest) -> Result<Outcome, Error> {
    let name = new_name(&request)?;
    input::require_unused(&name, get(&request, &name).await)?;
    let federation = match request.get("login") {
        "oidc" => Some(Federation {
            issuer: request.get("issuer").to_owned(),
            audience: request.get("audience").to_owned(),
            claims: input::pairs(&request, "claims", '=')?,
        }),
        _ => None,
    };
    let ttl_ms = input::duration_ms(&request, "ttl", "Expires after")?;
    let robot = PutRobot { robot: name.clone(), ttl_ms, groups: None, federation };
    let mut change = robots::put(&request.api, robot).await?;
    match add_grant(&request, &name, &mut change).await {
        Ok(()) => {}
        Err(error) if request.is_dry_run() => return Err(error),
        // The robot exists now, and an error page would lose its secret.
        Err(error) => change.warnings.push(format!("the grant failed: {}. Add it on the robot's page", error.message)),
    }
    let outcome = parts::outcome_with(&change, credentials(&request, &name, &change.result));
    Ok(outcome.next("Continue", parts::named(parts::ROBOT, &name)))
}

async fn add_grant(request: &PageRequest, robot: &str, change: &mut Change<Secret>) -> Result<(), Error> {
    if request.get("prefix").is_empty() {
        change.warnings.push("no namespace was entered, so grant access later on the robot's page".to_owned());
        return Ok(());
    }
    let grant = grants::read(request, robot)?;
    if let Some(repository) = RepositoryName::parse(&grant.prefix).ok().filter(|_| request.path == NEW_OWN) {
        let own: Vec<_> = request.viewer.permissions(&repository).actions.names().collect();
        let missing = grant.permissions.iter().find(|permission| !own.contains(&permission.as_str()));
        change.warnings.extend(missing.map(|permission| {
            format!("you may not {permission} in `{repository}`, so your robot may not either. Ask an admin for access")
        }));
    }
    // The form's precondition is about the robot.
    let context = request.api.clone().with_precondition(Precondition::default());
    let granted = api::resources::grants::put(&context, grant).await?;
    change.summary += &format!(" with access to {}", request.get("prefix"));
    change.command += &format!(" && {}", granted.command);
    change.details.extend(granted.details);
    Ok(())
}

fn credentials(request: &PageRequest, robot: &str, Secret { secret }: &Secret) -> Markup {
    let Some(secret) = secret else { return html! {} };
    let login = ui::shell(["docker", "login", request.host(), "--username", robot, "--password-stdin"]);
    html! {
        (parts::secret("Secret", secret))
        div.field #login-command {
            p.help { "Log in with it" }
            (ui::command(&format!("{} | {login}", ui::shell(["echo", secret]))))
        }
    }
}

async fn change_form(request: PageRequest) -> Result<Form, Error> {
    let Robot { name, groups, federation, .. } = get(&request, request.get("name")).await?;
    let (nav, back_url) = (parts::access_home(&request, "").0, parts::named(parts::ROBOT, &name));
    let form = |title: &str, submit_label: &str| {
        Form::new(nav, format!("{title} {name}"), submit_label, &back_url).edits(Resource::Principal(name.clone()))
    };
    Ok(match request.path.as_str() {
        EDIT => {
            request.api.authorize(Operation::SetPrincipal)?;
            form("Groups of", "Save groups").field(groups::membership_field(&groups))
        }
        RENEW if federation.is_some() => form("Renew", "Renew robot").field(lifetime_field()),
        RENEW => form("Renew", "Renew robot")
            .intro("Issues a new secret. Whatever uses the current one can no longer log in.")
            .field(lifetime_field())
            .destructive(&name),
        _ => form("Delete robot", "Delete robot").intro("Also deletes its grants. Its images stay.").destructive(&name),
    })
}

async fn edit(request: PageRequest) -> Result<Outcome, Error> {
    let (robot, groups) = (request.get("name").to_owned(), Some(input::words(&request, "groups")));
    Ok(parts::outcome(&robots::put(&request.api, PutRobot { robot, groups, ..PutRobot::default() }).await?))
}

async fn renew(request: PageRequest) -> Result<Outcome, Error> {
    let (name, ttl_ms) = (request.get("name"), input::duration_ms(&request, "ttl", "Expires after")?);
    let change = robots::renew(&request.api, RenewRobot { robot: name.to_owned(), ttl_ms }).await?;
    Ok(parts::outcome_with(&change, credentials(&request, name, &change.result)))
}

async fn delete(request: PageRequest) -> Result<Outcome, Error> {
    let change = robots::delete(&request.api, RobotName { robot: request.get("name").to_owned() }).await?;
    Ok(parts::outcome(&change).next("Continue", parts::access_home(&request, "robots").2))
}
