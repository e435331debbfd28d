//! The binary encoding of row values: a version byte, then the fields in order. Integers are big-endian, and lengths
//! are `u32`.

mod field;

use domain::{Digest, Revision};

pub(crate) use self::field::{Field, impl_row};

/// Describes why a value cannot be decoded, such as truncation, trailing bytes or an unknown version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecodeError(pub &'static str);

/// A value that can be stored in the state file.
pub trait Row: Sized {
    /// The encoding version that [`Row::read`] decodes.
    const VERSION: u8 = 1;

    /// The version to write for this value. Use a later version only if the first cannot represent the value.
    fn version(&self) -> u8 {
        Self::VERSION
    }

    /// Reads the fields of version 2.
    fn read_version_2(_reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Err(UNKNOWN_VERSION)
    }

    /// Reads the fields of version 3.
    fn read_version_3(_reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Err(UNKNOWN_VERSION)
    }

    /// Writes the fields without the version byte.
    fn write(&self, writer: &mut Writer);

    /// Reads the fields that follow the version byte.
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError>;

    /// Encodes the version byte and the fields.
    fn encode(&self) -> Vec<u8> {
        let mut writer = Writer(Vec::with_capacity(64));
        writer.u8(self.version());
        self.write(&mut writer);
        writer.0
    }

    /// Decodes a complete value, and rejects trailing bytes.
    fn decode(value: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader(value);
        let version = reader.u8()?;
        let row = match version {
            _ if version == Self::VERSION => Self::read(&mut reader)?,
            2 => Self::read_version_2(&mut reader)?,
            3 => Self::read_version_3(&mut reader)?,
            _ => return Err(UNKNOWN_VERSION),
        };
        if reader.0.is_empty() { Ok(row) } else { Err(DecodeError("trailing bytes after the last field")) }
    }
}

/// The value was written by a different release, or is corrupt.
pub(crate) const UNKNOWN_VERSION: DecodeError = DecodeError("unknown version byte");

/// Encodes fields into a buffer.
pub struct Writer(Vec<u8>);

impl Writer {
    pub fn u8(&mut self, value: u8) {
        self.0.push(value);
    }

    pub fn bool(&mut self, value: bool) {
        self.0.push(u8::from(value));
    }

    /// Two flags in one byte. Without the second, this equals [`Writer::bool`], so it can extend a nested row.
    pub fn flag_pair(&mut self, [first, second]: [bool; 2]) {
        self.0.push(u8::from(first) + 2 * u8::from(second));
    }

    pub fn u32(&mut self, value: u32) {
        self.0.extend_from_slice(&value.to_be_bytes());
    }

    pub fn i32(&mut self, value: i32) {
        self.0.extend_from_slice(&value.to_be_bytes());
    }

    pub fn u64(&mut self, value: u64) {
        self.0.extend_from_slice(&value.to_be_bytes());
    }

    /// Writes bytes without a length prefix.
    pub fn raw(&mut self, value: &[u8]) {
        self.0.extend_from_slice(value);
    }

    /// Writes length-prefixed bytes.
    pub fn bytes(&mut self, value: &[u8]) {
        self.u32(u32::try_from(value.len()).expect("command limits keep every field below 4 GiB"));
        self.raw(value);
    }

    /// Writes length-prefixed UTF-8.
    pub fn str(&mut self, value: &str) {
        self.bytes(value.as_bytes());
    }

    /// Writes the algorithm byte, then the raw digest.
    pub fn digest(&mut self, value: &Digest) {
        self.u8(value.algorithm() as u8);
        self.raw(value.raw());
    }

    /// Writes 0 for `None`, or 1 followed by the value.
    pub fn option<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Self, T)) {
        self.bool(value.is_some());
        if let Some(value) = value {
            write(self, value);
        }
    }

    /// Writes the element count, then the elements.
    pub fn list<T>(&mut self, values: &[T], mut write: impl FnMut(&mut Self, &T)) {
        self.u32(u32::try_from(values.len()).expect("command limits keep every list below 2^32 elements"));
        for value in values {
            write(self, value);
        }
    }
}

/// Decodes fields from the front of a buffer.
pub struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub fn raw(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        let (front, rest) = self.0.split_at_checked(length).ok_or(DecodeError("value is truncated"))?;
        self.0 = rest;
        Ok(front)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let mut array = [0; N];
        array.copy_from_slice(self.raw(N)?);
        Ok(array)
    }

    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(self.array::<1>()?[0])
    }

    /// Rejects any byte other than 0 or 1.
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError("flag is neither 0 nor 1")),
        }
    }

    pub fn flag_pair(&mut self) -> Result<[bool; 2], DecodeError> {
        match self.u8()? {
            bits @ 0..=3 => Ok([bits & 1 != 0, bits & 2 != 0]),
            _ => Err(DecodeError("unknown flag")),
        }
    }

    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        Ok(u32::from_be_bytes(self.array()?))
    }

    pub fn i32(&mut self) -> Result<i32, DecodeError> {
        Ok(i32::from_be_bytes(self.array()?))
    }

    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        Ok(u64::from_be_bytes(self.array()?))
    }

    pub fn revision(&mut self) -> Result<Revision, DecodeError> {
        self.u64().map(Revision)
    }

    /// Reads length-prefixed bytes.
    pub fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let length = self.u32()? as usize;
        self.raw(length)
    }

    /// Reads length-prefixed UTF-8.
    pub fn str(&mut self) -> Result<&'a str, DecodeError> {
        std::str::from_utf8(self.bytes()?).map_err(|_| DecodeError("text is not UTF-8"))
    }

    pub fn string(&mut self) -> Result<String, DecodeError> {
        self.str().map(str::to_owned)
    }

    /// Reads the algorithm byte, then the raw digest.
    pub fn digest(&mut self) -> Result<Digest, DecodeError> {
        let (digest, rest) = Digest::split_key(self.0).map_err(|_| DecodeError("digest is malformed"))?;
        self.0 = rest;
        Ok(digest)
    }

    /// Reads a presence flag, then the value if the flag is set.
    pub fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.bool()? { read(self).map(Some) } else { Ok(None) }
    }

    /// Reads the element count, then the elements.
    pub fn list<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let length = self.u32()?;
        // Cap the initial capacity, so that a corrupt length cannot exhaust memory.
        let mut values = Vec::with_capacity(length.min(256) as usize);
        for _ in 0..length {
            values.push(read(self)?);
        }
        Ok(values)
    }
}
