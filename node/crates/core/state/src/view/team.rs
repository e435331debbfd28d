//! Reads the descriptions of repositories, the team trash, and the owners of settings.

use std::cmp::Ordering;

use domain::RepositoryName;
use kv::database::Entry;

use super::{Error, View};
use crate::access::covers;
use crate::apply::team_trash::counted_bytes;
use crate::rows::Description;
use crate::table::identity::named;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::{ReadState, decode};
use crate::table::space::{self, Space};
use crate::table::team::{OwnerRow, description_key};

/// The prefix, kind and name of a setting, and whether it belongs to a team.
type SettingOwner = ([String; 3], bool);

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

    /// Whether a team, rather than an operator, last changed or deleted each setting under a prefix. They are sorted,
    /// begin at the setting `first`, and are read lazily. A grant that has not changed since format level 16 belongs to
    /// its creator.
    pub fn setting_owners(
        &self,
        under: &str,
        [prefix, kind, name]: [&str; 3],
    ) -> Result<impl Iterator<Item = Result<SettingOwner, Error>> + use<'_>, Error> {
        let first_grant = match kind.cmp("grant") {
            Ordering::Less => format!("{prefix}\0"),
            Ordering::Equal => format!("{prefix}\0{name}"),
            Ordering::Greater => format!("{prefix}\u{1}"),
        };
        let first_owner = format!("{prefix}\0{kind} {name}");
        let mut grants = self.scan_settings(Space::Grants, under, &first_grant)?.peekable();
        let mut owners = self.scan_settings(Space::SettingOwners, under, &first_owner)?.peekable();
        let merged = std::iter::from_fn(move || {
            let order = match (grants.peek(), owners.peek()) {
                (Some(Ok((grant, _))), Some(Ok((owner, _)))) => grant.cmp(owner),
                (Some(Err(_)), _) | (_, None) => Ordering::Less,
                _ => Ordering::Greater,
            };
            let grant = grants.next_if(|_| order.is_le());
            owners.next_if(|_| order.is_ge()).or(grant)
        });
        Ok(merged.map(|row| -> Result<SettingOwner, Error> {
            let (setting, (key, value)) = row?;
            let is_team = if key.first() == Some(&(Space::Grants as u8)) {
                self.rows.contains_key(&space::grant_author(&key))?
            } else {
                decode::<OwnerRow>(&key, &value)?.is_team
            };
            Ok((setting, is_team))
        }))
    }

    /// The grants or the owners under a prefix, from the key `first` on.
    fn scan_settings(
        &self,
        space: Space,
        under: &str,
        first: &str,
    ) -> Result<impl Iterator<Item = Result<([String; 3], Entry), Error>> + use<>, Error> {
        let start = named(space, under);
        let scan = self.scan_from(space, &named(space, first.max(under)))?;
        let nearby = scan.take_while(move |entry| !matches!(entry, Ok((key, _)) if !key.starts_with(&start)));
        let under = under.to_owned();
        Ok(nearby.filter_map(move |entry| match entry {
            Ok(entry) => {
                let (prefix, rest) = space::parse_grant_key(&entry.0).filter(|(prefix, _)| covers(&under, prefix))?;
                let (kind, name) = if space == Space::Grants { ("grant", rest) } else { rest.split_once(' ')? };
                let setting = [prefix, kind, name].map(str::to_owned);
                Some(Ok((setting, entry)))
            }
            Err(error) => Some(Err(error.into())),
        }))
    }
}
