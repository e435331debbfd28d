//! Names the actor of a command in manifest, tag, trash and event rows.

use domain::actor::{Actor, ActorType};

use super::ApplyContext;
use crate::access::{client_name, display_actor};
use crate::level::TEAMS_LEVEL;
use crate::rows::Principal;
use crate::table::access::PrincipalRow;
use crate::table::read::ReadState;
use crate::table::{Error, space};

impl ApplyContext<'_> {
    /// [`Actor::parse`] reads the result.
    pub(super) fn stored_actor(&self) -> Result<String, Error> {
        let actor = self.proposal.actor.as_str();
        if self.meta.format_level < TEAMS_LEVEL {
            return Ok(display_actor(actor));
        }
        let (name, kind) = match client_name(actor) {
            Some("") => return Ok(display_actor(actor)),
            Some(name) => {
                let row: Option<PrincipalRow> = self.state.row(&space::principal(name))?;
                let is_user = row.is_some_and(|row| Principal::is_user_credential(&row.credential));
                (name, if is_user { ActorType::User } else { ActorType::Robot })
            }
            // A node admits another under this name.
            None if actor == "join" => return Ok(actor.to_owned()),
            // The cluster itself, or a step of a deletion job, which repeats the text that was stored at its start.
            None if Actor::parse(actor).kind.is_some() => return Ok(actor.to_owned()),
            None => (actor, ActorType::Operator),
        };
        Ok(Actor { name, kind: Some(kind) }.to_stored())
    }
}
