//! Row encoding of the consensus settings.

use crate::codec::{DecodeError, Field, Reader, Row, Writer};
use crate::rows::{ConsensusSettings, LeaderPlacement, TimingSetting};

impl Row for ConsensusSettings {
    fn write(&self, writer: &mut Writer) {
        Vec::from_iter(self.lease_excluded.iter().copied()).write_field(writer);
        writer.u8(match self.timing {
            TimingSetting::Unset => 0,
            TimingSetting::Auto { .. } => 1,
            TimingSetting::Fixed { .. } => 2,
        });
        if let Some(round_trip_ms) = self.timing.round_trip_ms() {
            writer.u32(round_trip_ms);
        }
        match self.leader {
            LeaderPlacement::Auto => writer.u8(0),
            LeaderPlacement::Off => writer.u8(1),
            LeaderPlacement::Pinned(region) => {
                writer.u8(2);
                region.write_field(writer);
            }
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(ConsensusSettings {
            lease_excluded: reader.list(domain::MemberId::read_field)?.into_iter().collect(),
            timing: match reader.u8()? {
                0 => TimingSetting::Unset,
                1 => TimingSetting::Auto { round_trip_ms: reader.u32()? },
                2 => TimingSetting::Fixed { round_trip_ms: reader.u32()? },
                _ => return Err(DecodeError("unknown timing setting")),
            },
            leader: match reader.u8()? {
                0 => LeaderPlacement::Auto,
                1 => LeaderPlacement::Off,
                2 => LeaderPlacement::Pinned(Field::read_field(reader)?),
                _ => return Err(DecodeError("unknown leader placement")),
            },
        })
    }
}
