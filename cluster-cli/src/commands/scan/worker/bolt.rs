//! Walks a bbolt file, the format of Trivy's database. Trivy itself reads only the pages that a scan needs, so it does
//! not notice an empty or partly corrupt file.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

const MAGIC: u64 = 0xED0C_DAED;
const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const META_BYTES: usize = 80;
const BRANCH_PAGE: u64 = 1;
const LEAF_PAGE: u64 = 2;
const BUCKET_ELEMENT: u64 = 1;
const DEPTH_MAX: usize = 64;
const PAGE_BYTES_MAX: u64 = 256 << 20;

/// Receives the names of the nested buckets, and a key with its value in the innermost.
type Visitor<'a> = &'a mut dyn FnMut(&[String], &[u8], &[u8]);

struct Walk<'a> {
    file: &'a File,
    page_bytes: u64,
    /// No page is read twice, so this ends a cycle.
    unread_bytes: u64,
    buckets: Vec<String>,
    visit: Visitor<'a>,
}

/// Visits every value. Returns `None` if the file is corrupt.
pub(super) fn walk<'a>(file: &'a File, visit: Visitor<'a>) -> Option<()> {
    let first = read(file, 0, META_BYTES)?;
    let page_bytes = number(&first, 24, 4)?;
    let second = read(file, page_bytes, META_BYTES)?;
    // The meta page of the later transaction is current.
    let meta = if number(&first, 64, 8) > number(&second, 64, 8) { first } else { second };
    let unread_bytes = file.metadata().ok()?.len();
    let pages = number(&meta, 56, 8)?;
    if number(&meta, 16, 4)? != MAGIC || page_bytes < 512 || pages.checked_mul(page_bytes)? > unread_bytes {
        return None;
    }
    Walk { file, page_bytes, unread_bytes, buckets: Vec::new(), visit }.page(number(&meta, 32, 8)?, 0)
}

fn read(file: &File, offset: u64, length: usize) -> Option<Vec<u8>> {
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, offset).ok()?;
    Some(bytes)
}

/// A little-endian number.
fn number(bytes: &[u8], offset: usize, length: usize) -> Option<u64> {
    Some(bytes.get(offset..offset + length)?.iter().rfold(0, |value, byte| (value << 8) | u64::from(*byte)))
}

impl Walk<'_> {
    fn page(&mut self, id: u64, depth: usize) -> Option<()> {
        let offset = id.checked_mul(self.page_bytes)?;
        let header = read(self.file, offset, HEADER_BYTES)?;
        let length = (number(&header, 12, 4)? + 1).checked_mul(self.page_bytes)?;
        self.unread_bytes = self.unread_bytes.checked_sub(length)?;
        if number(&header, 0, 8)? != id || length > PAGE_BYTES_MAX {
            return None;
        }
        self.elements(&read(self.file, offset, length as usize)?, depth + 1, false)
    }

    /// A page that `is_inline` cannot contain another one.
    fn elements(&mut self, page: &[u8], depth: usize, is_inline: bool) -> Option<()> {
        let kind = number(page, 8, 2)?;
        if depth > DEPTH_MAX || ![BRANCH_PAGE, LEAF_PAGE].contains(&kind) {
            return None;
        }
        for index in 0..number(page, 10, 2)? as usize {
            let element = page.get(HEADER_BYTES + index * ELEMENT_BYTES..)?;
            if kind == BRANCH_PAGE {
                self.page(number(element, 8, 8)?, depth)?;
                continue;
            }
            let data = element.get(number(element, 4, 4)? as usize..)?;
            let (key, rest) = data.split_at_checked(number(element, 8, 4)? as usize)?;
            let value = rest.get(..number(element, 12, 4)? as usize)?;
            if number(element, 0, 4)? != BUCKET_ELEMENT {
                (self.visit)(&self.buckets, key, value);
                continue;
            }
            self.buckets.push(String::from_utf8_lossy(key).into_owned());
            match number(value, 0, 8)? {
                // A small bucket has its page inside the value, after the root and the sequence number.
                0 if !is_inline => self.elements(value.get(16..)?, depth + 1, true)?,
                0 => return None,
                root => self.page(root, depth)?,
            }
            self.buckets.pop();
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    const PAGE_BYTES: usize = 512;

    /// A leaf page with one element.
    fn leaf(id: u64, flags: u32, key: &str, value: &[u8]) -> Vec<u8> {
        let element =
            [flags, ELEMENT_BYTES as u32, key.len() as u32, value.len() as u32].map(u32::to_le_bytes).concat();
        [id.to_le_bytes().as_slice(), &[2, 0, 1, 0, 0, 0, 0, 0], &element, key.as_bytes(), value].concat()
    }

    /// Page 2 has the bucket `source`, whose page is `source_root`. Page 3 has the inline bucket `package`.
    fn database(source_root: u64) -> Vec<u8> {
        let mut meta = vec![0; META_BYTES];
        for (offset, value) in [(16, MAGIC), (24, PAGE_BYTES as u64), (32, 2), (56, 4)] {
            meta[offset..offset + 8].copy_from_slice(&value.to_le_bytes());
        }
        let source = leaf(2, 1, "source", &[source_root.to_le_bytes(), [0; 8]].concat());
        let package = leaf(3, 1, "package", &[vec![0; 16], leaf(0, 0, "CVE-2099-1", b"{}")].concat());
        let mut file = Vec::new();
        for mut page in [meta.clone(), meta, source, package] {
            page.resize(PAGE_BYTES, 0);
            file.extend(page);
        }
        file
    }

    fn values(bytes: &[u8]) -> Option<Vec<String>> {
        let mut file = tempfile::tempfile().expect("a temporary file");
        file.write_all(bytes).expect("the disk has space");
        let mut values = Vec::new();
        walk(&file, &mut |buckets, _, value| values.push(format!("{} {}", buckets.join("/"), value.escape_ascii())))?;
        Some(values)
    }

    #[test]
    fn nested_values_are_visited_and_damage_is_noticed() {
        let intact = database(3);
        assert_eq!(values(&intact).unwrap(), ["source/package {}"]);
        assert_eq!(values(&intact[..intact.len() - 1]), None, "truncated");
        assert_eq!(values(&[&intact[..3 * PAGE_BYTES], &[0; PAGE_BYTES]].concat()), None, "a blank page");
        assert_eq!(values(&database(2)), None, "a cycle");
        assert_eq!(values(b""), None, "an empty file");
    }
}
