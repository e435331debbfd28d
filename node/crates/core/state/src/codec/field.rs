//! Builds the encoding of a row from the encodings of its fields.

use domain::event::{Kinds, Position};
use domain::{
    Blake3Root, Boot, ClusterId, Digest, InvitationId, JoinAttemptId, MemberId, NodeId, RegionId, ReplicaId,
    RepositoryName, Revision, StoreId, Tag,
};

use super::{DecodeError, Reader, Row, Writer};

/// A part of a row. It has no version byte of its own.
pub(crate) trait Field: Sized {
    fn write_field(&self, writer: &mut Writer);

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError>;
}

/// Implements [`Row`] for a struct or newtype. The order and types of the listed fields are the on-disk format.
macro_rules! impl_row {
    ($name:ident(_)) => {
        impl_row!($name { 0 });
    };
    ($name:ident { $($field:tt),+ }) => {
        impl $crate::codec::Row for $name {
            fn write(&self, writer: &mut $crate::codec::Writer) {
                $($crate::codec::Field::write_field(&self.$field, writer);)+
            }

            fn read(reader: &mut $crate::codec::Reader<'_>) -> Result<Self, $crate::codec::DecodeError> {
                Ok(Self { $($field: $crate::codec::Field::read_field(reader)?),+ })
            }
        }
    };
}
pub(crate) use impl_row;

impl_row!(Blake3Root(_));
impl_row!(Boot(_));
impl_row!(ClusterId(_));
impl_row!(InvitationId(_));
impl_row!(JoinAttemptId(_));
impl_row!(Kinds(_));
impl_row!(MemberId(_));
impl_row!(NodeId(_));
impl_row!(RegionId(_));
impl_row!(ReplicaId(_));
impl_row!(Revision(_));
impl_row!(StoreId(_));
impl_row!(Position { revision, number });

impl<R: Row> Field for R {
    fn write_field(&self, writer: &mut Writer) {
        self.write(writer);
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        R::read(reader)
    }
}

impl Field for bool {
    fn write_field(&self, writer: &mut Writer) {
        writer.bool(*self);
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.bool()
    }
}

impl Field for u32 {
    fn write_field(&self, writer: &mut Writer) {
        writer.u32(*self);
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.u32()
    }
}

impl Field for u64 {
    fn write_field(&self, writer: &mut Writer) {
        writer.u64(*self);
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.u64()
    }
}

impl Field for String {
    fn write_field(&self, writer: &mut Writer) {
        writer.str(self);
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.string()
    }
}

impl Field for Digest {
    fn write_field(&self, writer: &mut Writer) {
        writer.digest(self);
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.digest()
    }
}

impl Field for RepositoryName {
    fn write_field(&self, writer: &mut Writer) {
        writer.str(self.as_str());
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        RepositoryName::parse(reader.str()?).map_err(|_| DecodeError("repository name is malformed"))
    }
}

impl Field for Tag {
    fn write_field(&self, writer: &mut Writer) {
        writer.str(self.as_str());
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Tag::parse(reader.str()?).map_err(|_| DecodeError("tag is malformed"))
    }
}

impl<const N: usize> Field for [u8; N] {
    fn write_field(&self, writer: &mut Writer) {
        writer.raw(self);
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.array()
    }
}

impl Field for Vec<u8> {
    fn write_field(&self, writer: &mut Writer) {
        writer.bytes(self);
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(reader.bytes()?.to_vec())
    }
}

impl<T: Field> Field for Vec<T> {
    fn write_field(&self, writer: &mut Writer) {
        writer.list(self, |writer, item| item.write_field(writer));
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.list(T::read_field)
    }
}

impl<T: Field> Field for Option<T> {
    fn write_field(&self, writer: &mut Writer) {
        writer.option(self.as_ref(), |writer, value| value.write_field(writer));
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.option(T::read_field)
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn write_field(&self, writer: &mut Writer) {
        self.0.write_field(writer);
        self.1.write_field(writer);
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok((A::read_field(reader)?, B::read_field(reader)?))
    }
}
