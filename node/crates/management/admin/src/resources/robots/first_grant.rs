//! The grant that a request sets together with its robot. These are two commands, so the grant is checked first.

use domain::role::team_name;

use super::PutRobot;
use crate::resources::grants::{self, PutGrant};
use crate::runner::{Precondition, WarningCode};
use crate::syntax::describe_prefix;
use crate::{Change, Context, Error};

pub(super) struct FirstGrant {
    /// Without the request's precondition, which is about the robot.
    context: Context,
    grant: PutGrant,
}

impl FirstGrant {
    /// Fails if the grant would be refused. `None` if the request has no grant.
    pub(super) async fn check(context: &Context, input: &PutRobot) -> Result<Option<FirstGrant>, Error> {
        let PutRobot { robot, prefix, permissions, tags, .. } = input;
        if permissions.is_empty() && prefix.is_none() && tags.is_empty() {
            return Ok(None);
        }
        if permissions.is_empty() {
            return Err(Error::precondition("the robot's grant has no permissions", "choose pull, push or delete"));
        }
        let namespace = team_name(robot).map(|(namespace, _)| namespace.to_owned());
        let Some(prefix) = prefix.clone().or(namespace) else {
            return Err(Error::precondition("the robot's grant has no `prefix`", "say where the permissions apply"));
        };
        let grant = PutGrant { prefix, grantee: robot.clone(), permissions: permissions.clone(), tags: tags.clone() };
        let context = context.clone().with_precondition(Precondition::default());
        if !context.is_dry_run() {
            let trial = context.clone().with_dry_run(true);
            grants::put(&trial, grant.clone()).await?;
        }
        Ok(Some(FirstGrant { context, grant }))
    }

    /// Sets the grant, and adds it to the report of the robot's change.
    pub(super) async fn store<T>(self, mut change: Change<T>) -> Result<Change<T>, Error> {
        let place = describe_prefix(&self.grant.prefix).to_owned();
        let mut granted = match grants::put(&self.context, self.grant).await {
            Ok(granted) => granted,
            // The robot exists now, and an error would lose its secret.
            Err(error) if change.created && !change.dry_run => {
                let warning = format!("the grant failed: {}. Grant the robot access again", error.message);
                change.warn(WarningCode::NoEffect, [warning]);
                return Ok(change);
            }
            Err(error) => return Err(error),
        };
        if change.changed && granted.changed {
            change.summary.subject += &format!(" with access to {place}");
        }
        // In a dry run, the robot does not exist yet.
        granted.warnings.retain(|warning| warning.code != WarningCode::Unclaimed);
        Ok(Change { etag: change.etag.clone(), ..change.then(granted) })
    }
}
