//! The names and states of edge sites: other registries that follow this one's event feed.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::Algorithm;
use crate::role::robot_owner;

const NAME_BYTES_MAX: usize = 128;

/// The grammar is part of format level 14, because logs and keys hold these names.
pub fn is_site_name(text: &str) -> bool {
    let is_alphanumeric = |char: char| char.is_ascii_lowercase() || char.is_ascii_digit();
    text.len() <= NAME_BYTES_MAX
        && text.starts_with(is_alphanumeric)
        && text.chars().all(|char| is_alphanumeric(char) || "._:-".contains(char))
}

pub fn parse_site_name(text: &str) -> Result<String, String> {
    if is_site_name(text) {
        return Ok(text.to_owned());
    }
    Err(format!(
        "invalid site name `{text:.200}`: use up to {NAME_BYTES_MAX} lowercase letters, digits and . _ - :, starting \
         with a letter or digit"
    ))
}

/// `ACCOUNT/NAME`. Each account has its own site names, so that it cannot report for the sites of another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub struct SiteId(String);

impl SiteId {
    pub fn new(account: &str, name: &str) -> Option<SiteId> {
        (!account.is_empty() && is_site_name(name)).then(|| SiteId(format!("{account}/{name}")))
    }

    pub fn parse(text: &str) -> Option<SiteId> {
        let (account, name) = text.rsplit_once('/')?;
        SiteId::new(account, name)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn account(&self) -> &str {
        self.0.rsplit_once('/').map_or("", |(account, _)| account)
    }

    pub fn name(&self) -> &str {
        self.0.rsplit_once('/').map_or("", |(_, name)| name)
    }

    /// The account whose limit the site counts against. A user's robots share the user's limit.
    pub fn owner(&self) -> &str {
        robot_owner(self.account()).filter(|user| !user.is_empty()).unwrap_or(self.account())
    }
}

/// What a site says that it is doing. The ordinals are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SiteState {
    Idle = 0,
    Syncing = 1,
    Failing = 2,
    /// By an operator, or by a bandwidth schedule.
    Paused = 3,
}

impl SiteState {
    pub const ALL: [SiteState; 4] = [SiteState::Idle, SiteState::Syncing, SiteState::Failing, SiteState::Paused];

    pub fn name(self) -> &'static str {
        match self {
            SiteState::Idle => "idle",
            SiteState::Syncing => "syncing",
            SiteState::Failing => "failing",
            SiteState::Paused => "paused",
        }
    }

    pub fn from_ordinal(ordinal: u32) -> Option<SiteState> {
        SiteState::ALL.into_iter().find(|state| *state as u32 == ordinal)
    }
}

impl FromStr for SiteState {
    type Err = String;

    fn from_str(text: &str) -> Result<SiteState, String> {
        SiteState::ALL.into_iter().find(|state| state.name() == text).ok_or_else(|| {
            let names = SiteState::ALL.map(SiteState::name).join(", ");
            format!("unknown site state `{text:.100}`; expected one of: {names}")
        })
    }
}

/// Marks the requests of an import or a mirror, which are no use of an image.
pub const COPY_HEADER: &str = "longshore-copy";

/// The body of `POST /v2/_events`, with which a registry that imports images tells their source what it uses.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UseReport {
    /// Each is `REPOSITORY@DIGEST`.
    pub images: Vec<String>,
    /// With this request, the site has reported every use so far.
    pub complete: bool,
    /// The [`fingerprint`] of the blocks that the site has from this registry.
    pub blocks: String,
    /// The [`UseReply::version`] that the site has applied. `None` if it cannot store all that a block has.
    pub applied: Option<String>,
}

impl UseReport {
    pub const IMAGES_MAX: usize = 1_000;
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UseReply {
    /// The time until the next report is due.
    pub interval_ms: u64,
    /// The time since the site's last complete report. `None` before the first.
    pub unreported_ms: Option<u64>,
    /// All blocks, unless the site has them.
    pub blocks: Option<Vec<SiteBlock>>,
    /// With `blocks`, when each digest's block was last removed, in the order of [`SiteBlock::since_ms`].
    pub lifted: BTreeMap<String, u64>,
    /// Identifies `blocks` and `lifted`.
    pub version: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteBlock {
    pub digest: String,
    pub reason: String,
    /// At most 1,000, because a site that sends no [`UseReport::applied`] can store no more.
    pub parts: Vec<String>,
    #[serde(default)]
    pub more_parts: Vec<String>,
    #[serde(default)]
    pub layers: Vec<String>,
    /// When the block was last changed. 0 if the registry keeps no record of removals.
    #[serde(default)]
    pub since_ms: u64,
}

/// The response to `POST /v2/_events?deployed=REPOSITORY`, with which an import finds the images that it must keep.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DeployedReply {
    /// `None` from a release that cannot tell.
    pub deployed: Option<Vec<DeployedManifest>>,
    /// The manifests that have a tag are left out, because the client has not logged in.
    pub untagged_only: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployedManifest {
    pub digest: String,
    pub tagged: bool,
}

/// Identifies the digests, reasons and `parts` of a list that is sorted by digest.
pub fn fingerprint(blocks: &[SiteBlock]) -> String {
    #[derive(Serialize)]
    struct Fields<'a> {
        digest: &'a str,
        reason: &'a str,
        parts: &'a [String],
    }
    let fields =
        blocks.iter().map(|block| Fields { digest: &block.digest, reason: &block.reason, parts: &block.parts });
    Algorithm::Sha256.digest(&serde_json::to_vec(&Vec::from_iter(fields)).unwrap_or_default()).to_string()
}

/// See [`UseReply::version`].
pub fn blocks_version(blocks: &[SiteBlock], lifted: &BTreeMap<String, u64>) -> String {
    Algorithm::Sha256.digest(&serde_json::to_vec(&(blocks, lifted)).unwrap_or_default()).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_short_and_printable() {
        for name in ["7", "ship-7.example.com:5000", &"a".repeat(128)] {
            assert!(is_site_name(name), "{name}");
        }
        for name in ["", "-a", "Ship", "a/b", "a b", "a\n", "<b>", "é", &"a".repeat(129)] {
            assert!(!is_site_name(name), "{name}");
        }
    }

    #[test]
    fn site_of_a_robot_counts_against_its_user() {
        let id = SiteId::parse("ada+ci/ship").unwrap();
        assert_eq!([id.account(), id.name(), id.owner()], ["ada+ci", "ship", "ada"]);
        assert_eq!(SiteId::new("fleet", "ship").unwrap().owner(), "fleet");
        assert_eq!([SiteId::parse("/ship"), SiteId::parse("ship"), SiteId::new("ada", "a/b")], [None, None, None]);
    }
}
