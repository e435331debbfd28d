//! Row encodings for blob placement.

use std::collections::{BTreeMap, BTreeSet};

use domain::RegionId;

use crate::codec::{DecodeError, Field as _, Reader, Row, Writer, impl_row};
use crate::rows::{Placement, PlacementMove};

impl Row for Placement {
    fn write(&self, writer: &mut Writer) {
        let regions: Vec<RegionId> = match self {
            Placement::Everywhere => Vec::new(),
            Placement::Regions(regions) => regions.iter().copied().collect(),
        };
        writer.list(&regions, |writer, region| writer.u32(region.0));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let regions: BTreeSet<RegionId> = reader.list(|reader| reader.u32().map(RegionId))?.into_iter().collect();
        Ok(if regions.is_empty() { Placement::Everywhere } else { Placement::Regions(regions) })
    }
}

impl_row!(PlacementMove { prefix, before, last });

/// Counts a blob's entries whose placement lists regions. If the blob has any other entry, all regions store it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlobPlacementRow {
    /// Number of entries with a region list.
    pub(crate) blob_entries: u64,
    /// For each region, the number of entries that list it.
    pub(crate) regions: BTreeMap<RegionId, u64>,
}

impl BlobPlacementRow {
    /// Counts an entry with this placement.
    pub(crate) fn add(&mut self, placement: &Placement) {
        if let Placement::Regions(listed) = placement {
            self.blob_entries += 1;
            for region in listed {
                *self.regions.entry(*region).or_default() += 1;
            }
        }
    }

    /// Stops counting an entry with this placement.
    pub(crate) fn subtract(&mut self, placement: &Placement) {
        if let Placement::Regions(listed) = placement {
            self.blob_entries = self.blob_entries.saturating_sub(1);
            for region in listed {
                if let Some(count) = self.regions.get_mut(region) {
                    *count = count.saturating_sub(1);
                }
            }
            self.regions.retain(|_, count| *count > 0);
        }
    }
}

impl Row for BlobPlacementRow {
    fn write(&self, writer: &mut Writer) {
        let BlobPlacementRow { blob_entries, regions } = self;
        writer.u64(*blob_entries);
        let regions: Vec<(RegionId, u64)> = regions.iter().map(|(region, count)| (*region, *count)).collect();
        regions.write_field(writer);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let blob_entries = reader.u64()?;
        let regions = reader.list(|reader| Ok((RegionId(reader.u32()?), reader.u64()?)))?;
        Ok(BlobPlacementRow { blob_entries, regions: regions.into_iter().collect() })
    }
}
