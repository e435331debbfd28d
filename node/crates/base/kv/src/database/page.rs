//! Decodes the checksums and pointers in redb's pages. Performs no I/O.
//!
//! A redb file is a Merkle tree: the header holds the checksums of the root pages, and each page holds those of its
//! children. Source: redb's design document, and `table_tree_base.rs` for table definitions.

use twox_hash::XxHash3_128;

pub(super) const PAGE_BYTES: u64 = 4096;
pub(super) const HEADER_BYTES: usize = 320;

/// The number of pages in a full region of the file.
const REGION_PAGES: u64 = 1 << 20;
/// The first byte of a page.
const LEAF: u8 = 1;
const BRANCH: u8 = 2;

/// The low 32 bits of an XXH3-128 hash.
pub(super) type Checksum = u32;

/// The B-tree that a page belongs to, which determines its layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tree {
    /// Maps the names of tables to their definitions.
    Catalog,
    /// A width is `None` if it varies.
    Table { key_width: Option<u8>, value_width: Option<u8> },
}

/// A reference to a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pointer {
    /// The page's position in the file, in bytes.
    pub(super) offset: u64,
    pub(super) checksum: Checksum,
    pub(super) tree: Tree,
}

pub(super) fn hash(bytes: &[u8]) -> Checksum {
    XxHash3_128::oneshot(bytes) as Checksum
}

/// The root pages of the last commit. `None` if the region size, which no checksum covers, is not redb's default.
pub(super) fn roots(header: &[u8]) -> Option<Vec<Pointer>> {
    if read_u32(header, 16)? != 0 || u64::from(read_u32(header, 20)?) != REGION_PAGES {
        return None;
    }
    let slot = header.get(64 + 128 * usize::from(header.get(9)? & 1)..)?;
    let mut pointers = Vec::new();
    // The user's tables, then redb's own. Each has a flag that is 0 if there is no root.
    for (flag, root) in [(1, 8), (2, 40)] {
        if *slot.get(flag)? != 0 {
            pointers.push(read_pointer(slot, root, root + 8, Tree::Catalog)?);
        }
    }
    Some(pointers)
}

/// The checksum of a page's used bytes, as its parent stores it. `None` if the page is malformed.
pub(super) fn checksum(page: &[u8], tree: Tree) -> Option<Checksum> {
    let (key_width, value_width) = match tree {
        Tree::Catalog => (None, None),
        Tree::Table { key_width, value_width } => (key_width.map(usize::from), value_width.map(usize::from)),
    };
    let count = read_count(page)?;
    // Fields that vary in width have an array of end offsets.
    let offsets_bytes = |width: Option<usize>| if width.is_none() { 4 * count } else { 0 };
    let end_of_last = |offsets: usize| read_offset(page, offsets + 4 * count.checked_sub(1)?);
    let end = match (*page.first()?, key_width, value_width) {
        (BRANCH, None, _) => end_of_last(8 + 24 * (count + 1))?,
        (BRANCH, Some(key), _) => 8 + 24 * (count + 1) + key * count,
        (LEAF, _, None) => end_of_last(4 + offsets_bytes(key_width))?,
        (LEAF, None, Some(value)) => end_of_last(4)? + value * count,
        (LEAF, Some(key), Some(value)) => 4 + (key + value) * count,
        _ => return None,
    };
    page.get(..end).map(hash)
}

/// The children of a branch, or the roots of the tables that a leaf of the catalog defines. `None` if the page is
/// malformed.
pub(super) fn pointers(page: &[u8], tree: Tree) -> Option<Vec<Pointer>> {
    let count = read_count(page)?;
    if *page.first()? == BRANCH {
        let children = count + 1;
        let child = |index| read_pointer(page, 8 + 16 * children + 8 * index, 8 + 16 * index, tree);
        return (0..children).map(child).collect();
    }
    let mut pointers = Vec::new();
    if tree == Tree::Catalog {
        for index in 0..count {
            // A value starts at the end of the previous one. The first starts at the end of the last key.
            let definition = page.get(read_offset(page, 4 * (count + index))?..)?;
            if *definition.get(9)? != 0 {
                let key_width = read_width(definition, 42)?;
                let value_width = read_width(definition, 47)?;
                pointers.push(read_pointer(definition, 10, 18, Tree::Table { key_width, value_width })?);
            }
        }
    }
    Some(pointers)
}

fn read_pointer(bytes: &[u8], number_at: usize, checksum_at: usize, tree: Tree) -> Option<Pointer> {
    // From the lowest bit: 20 bits of index, 20 bits of region, and in the highest 5 the log2 of the size in pages.
    let number = u64::from_le_bytes(*bytes.get(number_at..)?.first_chunk()?);
    let in_region = (number << (number >> 59)) % REGION_PAGES;
    let region = (number >> 20) % (1 << 20);
    // The header takes the first page.
    let offset = (1 + region * REGION_PAGES + in_region) * PAGE_BYTES;
    Some(Pointer { offset, checksum: read_u32(bytes, checksum_at)?, tree })
}

/// Reads a flag and a width. The inner `None` means that the width varies.
fn read_width(definition: &[u8], at: usize) -> Option<Option<u8>> {
    if *definition.get(at)? == 0 {
        return Some(None);
    }
    u8::try_from(read_u32(definition, at + 1)?).ok().map(Some)
}

/// The number of keys in a page.
fn read_count(page: &[u8]) -> Option<usize> {
    Some(u16::from_le_bytes(*page.get(2..)?.first_chunk()?).into())
}

fn read_offset(page: &[u8], at: usize) -> Option<usize> {
    read_u32(page, at)?.try_into().ok()
}

fn read_u32(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}
