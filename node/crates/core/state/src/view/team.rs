//! Reads the descriptions of repositories, the team trash, and the owners of settings.

use std::collections::BTreeMap;

use domain::RepositoryName;

use super::{Error, View};
use crate::access::covers;
use crate::apply::team_trash::counted_bytes;
use crate::rows::Description;
use crate::table::identity::named;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::{ReadState, decode};
use crate::table::space::{self, Space};
use crate::table::team::{OwnerRow, description_key, owner_key};

impl View {
    /// `None` if the repository has no description, or does not exist.
    pub fn description(&self, repository: &RepositoryName) -> Result<Option<Description>, Error> {
        Ok(self.rows.row(&description_key(repository))?)
    }

    /// The part of a quota's usage that purging the trash frees.
    pub fn team_trash_bytes(&self, prefix: &str) -> Result<u64, Error> {
        let allowed = self.rows.quota(prefix)?.and_then(|row| row.allowed.bytes);
        Ok(counted_bytes(&self.rows, prefix, allowed, 0)?)
    }

    /// Whether a team, rather than an operator, last changed or deleted each setting under a prefix. The key is the
    /// prefix, kind and name. A grant that has not changed since format level 16 belongs to its creator.
    pub fn setting_owners(&self, under: &str) -> Result<BTreeMap<[String; 3], bool>, Error> {
        let mut owners = BTreeMap::new();
        for (key, _) in self.rows.entries_with_prefix(&named(Space::Grants, under), None, usize::MAX)? {
            let Some((prefix, grantee)) = space::parse_grant_key(&key) else { continue };
            let is_team = self.rows.contains_key(&space::grant_author(&key))?;
            owners.insert([prefix, "grant", grantee].map(str::to_owned), is_team);
        }
        for (key, value) in self.rows.entries_with_prefix(&owner_key(under), None, usize::MAX)? {
            if let Some((prefix, rest)) = space::parse_grant_key(&key)
                && let Some((kind, name)) = rest.split_once(' ')
            {
                owners.insert([prefix, kind, name].map(str::to_owned), decode::<OwnerRow>(&key, &value)?.is_team);
            }
        }
        owners.retain(|[prefix, ..], _| covers(under, prefix));
        Ok(owners)
    }
}
