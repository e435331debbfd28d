//! Applies changes to the DNS zone that the nodes serve.

use std::net::IpAddr;

use domain::{MemberId, Network, RegionId};

use super::{ApplyContext, ApplyError, ApplyResult, check_limit};
use crate::command::{DnsChange, DnsKey, ZoneSettings};
use crate::level::RENAME_LEVEL;
use crate::outcome::{InvalidCommand, LimitKind, Outcome};
use crate::rows::{DnsMember, DnsZone};
use crate::table::Error;
use crate::table::cluster::MemberRow;
use crate::table::dns::{FormerNamesRow, KeysRow, NetworkRow, TxtRow};
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

/// Maximum length of a name in text form. The wire form adds one byte at each end (RFC 1035 §2.3.4).
const NAME_CHARS_MAX: usize = 253;
const LABEL_CHARS_MAX: usize = 63;
/// Caps the TTL, because resolvers keep sending clients to a failed region until it expires.
const TTL_S_MAX: u32 = 86_400;
/// Allows the old and the new DNSSEC key during a rollover. Each key adds a signature to every response.
const KEYS_MAX: usize = 2;
/// An ACME order has two challenges for each name, and they must all fit into the TXT records of one name.
const FORMER_NAMES_MAX: usize = 8;

/// True for dot-separated labels of letters, digits, `-` and `_`, within the DNS length limits.
fn is_valid_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=LABEL_CHARS_MAX).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    name.len() <= NAME_CHARS_MAX && name.split('.').all(is_label)
}

fn check_name(name: &str) -> Result<(), ApplyError> {
    if is_valid_name(name) { Ok(()) } else { Err(InvalidCommand::DnsName.into()) }
}

impl ApplyContext<'_> {
    pub(super) fn change_dns(&mut self, change: &DnsChange) -> ApplyResult {
        match change {
            DnsChange::SetZone(settings) => {
                self.set_zone(settings.as_ref())?;
                return Ok(Outcome::Done);
            }
            DnsChange::RemoveFormerName(name) => {
                self.change_former_names(|names| names.retain(|former| !former.eq_ignore_ascii_case(name)))?
            }
            DnsChange::SetPublicUrl { member, url } => {
                let row = MemberRow { public_url: url.clone(), ..self.require_member(*member)? };
                self.state.put(space::member(*member), &row)?;
                return Ok(Outcome::Done);
            }
            DnsChange::SetAddresses { member, registry, servers } => {
                self.set_dns_addresses(*member, registry, servers)?
            }
            DnsChange::MapNetworks { networks, region } => self.map_networks(networks, *region)?,
            DnsChange::SetTxt { name, records } => self.set_txt_records(name, records)?,
            DnsChange::AddKey(key) => self.change_keys(|keys| keys.push(key.clone()))?,
            DnsChange::RemoveKey { tag } => self.change_keys(|keys| keys.retain(|key| key.tag != *tag))?,
            DnsChange::ResealKey { before, sealed } => self.change_keys(|keys| {
                keys.iter_mut().filter(|key| key.sealed == *before).for_each(|key| key.sealed.clone_from(sealed));
            })?,
        }
        self.bump_zone_serial()?;
        Ok(Outcome::Done)
    }

    fn set_zone(&mut self, settings: Option<&ZoneSettings>) -> Result<(), ApplyError> {
        let key = space::root(Space::DnsZone);
        let Some(settings) = settings else {
            self.change_former_names(Vec::clear)?;
            return Ok(self.state.delete(key)?);
        };
        check_name(&settings.name)?;
        settings.issuers.iter().try_for_each(|issuer| check_name(issuer))?;
        check_limit(LimitKind::DnsTxtRecords, settings.issuers.len(), self.rules.dns_txt_records_max)?;
        let replaced = self.state.row::<DnsZone>(&key)?.map(|zone| zone.settings.name.to_ascii_lowercase());
        self.change_former_names(|names| {
            names.extend(replaced);
            names.retain(|former| !former.eq_ignore_ascii_case(&settings.name));
        })?;
        let settings = ZoneSettings { ttl_s: settings.ttl_s.min(TTL_S_MAX), ..settings.clone() };
        Ok(self.state.put(key, &DnsZone { settings, changed: self.index })?)
    }

    fn change_former_names(&mut self, change: impl FnOnce(&mut Vec<String>)) -> Result<(), ApplyError> {
        if self.meta.format_level < RENAME_LEVEL {
            return Ok(());
        }
        let key = space::root(Space::DnsFormerNames);
        let FormerNamesRow(mut names) = self.state.row(&key)?.unwrap_or_default();
        change(&mut names);
        check_limit(LimitKind::DnsFormerNames, names.len(), FORMER_NAMES_MAX)?;
        Ok(self.state.set(key, (!names.is_empty()).then_some(&FormerNamesRow(names)))?)
    }

    fn set_dns_addresses(
        &mut self,
        member: MemberId,
        registry: &[IpAddr],
        servers: &[IpAddr],
    ) -> Result<(), ApplyError> {
        self.require_member(member)?;
        for addresses in [registry, servers] {
            check_limit(LimitKind::DnsAddresses, addresses.len(), self.rules.dns_addresses_max)?;
        }
        let row = DnsMember { registry: registry.to_vec(), servers: servers.to_vec() };
        let is_empty = row == DnsMember::default();
        let key = space::dns_member(member);
        if is_empty { Ok(self.state.delete(key)?) } else { Ok(self.state.put(key, &row)?) }
    }

    fn map_networks(&mut self, networks: &[Network], region: Option<RegionId>) -> Result<(), ApplyError> {
        if let Some(region) = region {
            self.require_region(region)?;
            let limit = self.rules.dns_networks_max;
            let existing = self.state.entries_with_prefix(&space::root(Space::DnsNetworks), None, limit)?.len();
            let mut added = 0;
            for network in networks {
                added += usize::from(!self.state.contains_key(&space::dns_network(*network))?);
            }
            check_limit(LimitKind::DnsNetworks, existing + added, limit)?;
        }
        check_limit(LimitKind::DnsNetworks, networks.len(), self.rules.command_rows_max)?;
        for network in networks {
            self.state.set(space::dns_network(*network), region.map(NetworkRow).as_ref())?;
        }
        Ok(())
    }

    fn set_txt_records(&mut self, name: &str, records: &[String]) -> Result<(), ApplyError> {
        if !name.is_empty() {
            check_name(name)?;
        }
        let (key, limit) = (space::dns_txt(&name.to_ascii_lowercase()), self.rules.dns_txt_records_max);
        if records.is_empty() {
            return Ok(self.state.delete(key)?);
        }
        if let Some(zone) = self.state.row::<DnsZone>(&space::root(Space::DnsZone))?.filter(|_| !name.is_empty()) {
            check_name(&format!("{name}.{}", zone.settings.name))?;
        }
        let existing = self.state.entries_with_prefix(&space::root(Space::DnsTxtRecords), None, limit)?.len();
        check_limit(LimitKind::DnsTxtRecords, records.len(), limit)?;
        check_limit(LimitKind::DnsTxtRecords, existing + usize::from(!self.state.contains_key(&key)?), limit)?;
        // All TXT records of a name must fit into one DNS response.
        let bytes = records.iter().map(String::len).sum();
        check_limit(LimitKind::DnsTxtBytes, bytes, self.rules.dns_txt_bytes_max)?;
        Ok(self.state.put(key, &TxtRow(records.to_vec()))?)
    }

    fn change_keys(&mut self, change: impl FnOnce(&mut Vec<DnsKey>)) -> Result<(), ApplyError> {
        let key = space::root(Space::DnsKeys);
        let KeysRow(mut keys) = self.state.row(&key)?.unwrap_or_default();
        change(&mut keys);
        check_limit(LimitKind::DnsKeys, keys.len(), KEYS_MAX)?;
        if keys.is_empty() { Ok(self.state.delete(key)?) } else { Ok(self.state.put(key, &KeysRow(keys))?) }
    }

    /// Deletes the DNS addresses of a removed member.
    pub(super) fn remove_dns_addresses(&mut self, member: MemberId) -> Result<(), Error> {
        if self.state.contains_key(&space::dns_member(member))? {
            self.state.delete(space::dns_member(member))?;
            self.bump_zone_serial()?;
        }
        Ok(())
    }

    fn bump_zone_serial(&mut self) -> Result<(), Error> {
        let key = space::root(Space::DnsZone);
        let Some(row) = self.state.row::<DnsZone>(&key)? else { return Ok(()) };
        self.state.put(key, &DnsZone { changed: self.index, ..row })
    }
}
