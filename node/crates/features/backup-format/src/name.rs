//! The file name of a scheduled backup: `longshore-MEMBER-TIME-CLUSTER-INCARNATION-SEQUENCE.backup`.

use std::fmt;

use domain::{ClusterId, MemberName, calendar};

/// The backups that one node writes and rotates. A restored or recovered cluster has a new incarnation, so it cannot
/// rotate out the history that it lost.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Series {
    pub cluster: ClusterId,
    pub incarnation: u32,
    pub member: MemberName,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BackupName {
    pub series: Series,
    /// Orders the backups of a series, whatever the clock did.
    pub sequence: u64,
    pub unix_seconds: u64,
}

impl BackupName {
    /// Accepts only the exact form that `Display` writes.
    pub fn parse(text: &str) -> Option<BackupName> {
        let fields: Vec<&str> = text.strip_prefix("longshore-")?.strip_suffix(".backup")?.rsplitn(5, '-').collect();
        let [sequence, incarnation, cluster, time, member] = fields[..] else { return None };
        let (year, month, day_and_hour) = (time.get(..4)?, time.get(4..6)?, time.get(6..11)?);
        let time = format!("{year}-{month}-{day_and_hour}:{}:{}", time.get(11..13)?, time.get(13..)?);
        let name = BackupName {
            series: Series {
                cluster: ClusterId::from_hex(cluster)?,
                incarnation: incarnation.parse().ok()?,
                member: MemberName::parse(member).ok()?,
            },
            sequence: sequence.parse().ok()?,
            unix_seconds: calendar::parse_rfc3339(&time)? / 1000,
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Series { cluster, incarnation, member } = &self.series;
        let time = calendar::format_utc(self.unix_seconds.saturating_mul(1000));
        let time = time.replace(['-', ':'], "").replace(' ', "T");
        write!(f, "longshore-{member}-{time}Z-{cluster}-{incarnation}-{:06}.backup", self.sequence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "longshore-eu-west-1-20270115T080000Z-abababababababababababababababab-1-000042.backup";

    #[test]
    fn name_format_is_stable() {
        let member = MemberName::parse("eu-west-1").unwrap();
        let series = Series { cluster: ClusterId([0xAB; 16]), incarnation: 1, member };
        assert_eq!(BackupName::parse(NAME), Some(BackupName { series, sequence: 42, unix_seconds: 1_800_000_000 }));
    }

    #[test]
    fn similar_names_are_foreign() {
        for (from, to) in [(".backup", ".backup.gz"), ("000042", "42"), ("0115", "1315"), ("70", "é"), ("long", "")] {
            assert!(BackupName::parse(&NAME.replace(from, to)).is_none(), "{to}");
        }
    }
}
