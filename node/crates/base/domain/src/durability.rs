//! A repository's durability policy. See docs/operating/replication.md.

/// The number of regions that must durably store every blob of a manifest before its push is acknowledged. The
/// members of a region count once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum Durability {
    /// Only the region that accepted the push.
    Local,
    /// ⌊ready / 2⌋ + 1 of the ready regions of the placement.
    #[default]
    Majority,
    /// Every ready region of the placement.
    All,
    /// A fixed number of regions, at least 1.
    AtLeast(u32),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid durability `{text}`: expected local, majority, all or a number from 1 to 7")]
pub struct Error {
    pub text: String,
}

impl Durability {
    /// Parses `local`, `majority`, `all` or a number.
    pub fn parse(text: &str) -> Result<Self, Error> {
        match text {
            "local" => Ok(Durability::Local),
            "majority" => Ok(Durability::Majority),
            "all" => Ok(Durability::All),
            number => match number.parse::<u32>() {
                Ok(k @ 1..=7) => Ok(Durability::AtLeast(k)),
                _ => Err(Error { text: crate::digest::truncate_input(text) }),
            },
        }
    }

    /// The number of replicas required when the placement has `ready` ready regions. Always at least 1.
    pub fn required_replicas(self, ready: u32) -> u32 {
        match self {
            Durability::Local => 1,
            Durability::Majority => ready / 2 + 1,
            Durability::All => ready.max(1),
            Durability::AtLeast(k) => k.max(1),
        }
    }

    /// The number of replicas, if the setting names one.
    pub fn fixed_replicas(self) -> Option<u32> {
        if let Durability::AtLeast(replicas) = self { Some(replicas) } else { None }
    }

    /// True if only the number of regions matters, so that another one can stand in.
    pub fn allows_stand_ins(self) -> bool {
        matches!(self, Durability::Majority | Durability::AtLeast(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_is_more_than_half_of_ready_regions() {
        let needed: Vec<u32> = (0..=5).map(|ready| Durability::Majority.required_replicas(ready)).collect();
        assert_eq!(needed, [1, 1, 2, 2, 3, 3]);
        assert_eq!(Durability::All.required_replicas(0), 1);
    }

    #[test]
    fn parses_only_valid_policies() {
        for text in ["local", "majority", "all", "1", "7"] {
            assert_eq!(Durability::parse(text).map(|d| d.to_string()), Ok(text.to_owned()));
        }
        for text in ["", "0", "8", "-1", "most", "Majority"] {
            assert!(Durability::parse(text).is_err(), "{text}");
        }
    }
}
