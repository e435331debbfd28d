//! Reads refused pushes. `apply` bounds their number, and so the work of these functions.

use domain::event::Position;
use domain::role::team_name;

use super::{Error, View};
use crate::access::covers;
use crate::rows::{Principal, RefusedPush};
use crate::table::access::PrincipalRow;
use crate::table::read::{ReadState, decode, parse_key};
use crate::table::refusals::{
    POSITION_BYTES, RefusalOrderRow, account_prefix, accounts_prefix, order_key, order_prefix, refusal_key,
};
use crate::table::space;

impl View {
    /// Lists an account's refused pushes, oldest first.
    pub fn refusals_of(&self, account: &str) -> Result<Vec<(Position, RefusedPush)>, Error> {
        Ok(self.rows.list(&account_prefix(account), None, usize::MAX)?)
    }

    /// Lists the refused pushes of the accounts whose names begin with `start`, such as `USER+` or `NAMESPACE/`.
    pub fn refusals_of_robots(&self, start: &str) -> Result<Vec<(Position, RefusedPush)>, Error> {
        let mut found = Vec::new();
        for (key, value) in self.rows.entries_with_prefix(&accounts_prefix(start), None, usize::MAX)? {
            found.push((parse_key(&key, key.len().saturating_sub(POSITION_BYTES))?, decode(&key, &value)?));
        }
        Ok(found)
    }

    /// Lists up to `limit` refused pushes to a namespace, or by its robots, before a position, newest first.
    pub fn refusals_in(
        &self,
        namespace: &str,
        before: Option<Position>,
        limit: usize,
    ) -> Result<Vec<(Position, RefusedPush)>, Error> {
        let prefix = order_prefix();
        let mut found = Vec::new();
        for (key, value) in self.rows.entries_descending(&prefix, before.map(order_key), usize::MAX)? {
            if found.len() == limit {
                break;
            }
            let order: RefusalOrderRow = decode(&key, &value)?;
            let position: Position = parse_key(&key, prefix.len())?;
            let name = order.repository.as_str();
            let is_inside = covers(namespace, name) && covers(namespace, self.audience(name, position.revision)?);
            if is_inside || self.is_robot_of(namespace, &order.account)? {
                let push: Option<RefusedPush> = self.rows.row(&refusal_key(&order.account, position))?;
                found.extend(push.map(|push| (position, push)));
            }
        }
        Ok(found)
    }

    fn is_robot_of(&self, namespace: &str, account: &str) -> Result<bool, Error> {
        // An imported user can be named like a robot.
        Ok(team_name(account).is_some_and(|(home, _)| covers(namespace, home))
            && self
                .rows
                .row::<PrincipalRow>(&space::principal(account))?
                .is_some_and(|row| !Principal::is_user_credential(&row.credential)))
    }
}
