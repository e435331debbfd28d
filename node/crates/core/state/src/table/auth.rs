//! Row encodings for the cluster CA, operators, OIDC bindings and tokens.

use domain::{InvitationId, RegionName, Revision, Role};

use crate::codec::{DecodeError, Field, Reader, Row, Writer, impl_row};
use crate::rows::{CaRow, TokenPurpose};

impl_row!(CaRow { certificate, sealed_key });

impl Field for Role {
    fn write_field(&self, writer: &mut Writer) {
        writer.u8(match self {
            Role::View => 1,
            Role::Operate => 2,
            Role::Own => 3,
        });
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u8()? {
            1 => Ok(Role::View),
            2 => Ok(Role::Operate),
            3 => Ok(Role::Own),
            _ => Err(DecodeError("unknown role")),
        }
    }
}

/// The operator that a key belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OperatorRow {
    pub(crate) name: String,
    pub(crate) role: Role,
    pub(crate) at_ms: u64,
    pub(crate) actor: String,
}

impl_row!(OperatorRow { name, role, at_ms, actor });

/// An OIDC binding without the operator's name, which is in the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OidcBindingRow {
    pub(crate) role: Role,
    pub(crate) oidc_config: String,
    pub(crate) secret_hash: InvitationId,
    pub(crate) since: Revision,
    pub(crate) at_ms: u64,
    pub(crate) actor: String,
}

impl_row!(OidcBindingRow { role, oidc_config, secret_hash, since, at_ms, actor });

/// An operator's OIDC session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SessionRow {
    pub(crate) name: String,
    pub(crate) at_ms: u64,
    pub(crate) until_ms: u64,
}

impl_row!(SessionRow { name, at_ms, until_ms });

/// A join or enrollment token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TokenRow {
    pub(crate) purpose: TokenPurpose,
    pub(crate) expires_ms: u64,
    pub(crate) actor: String,
}

impl Row for TokenRow {
    fn write(&self, writer: &mut Writer) {
        let TokenRow { purpose, expires_ms, actor } = self;
        match purpose {
            TokenPurpose::Join(region) => {
                writer.u8(1);
                writer.option(region.as_ref(), |writer, region| writer.str(region.as_str()));
            }
            TokenPurpose::JoinMany { region, uses } => {
                writer.u8(3);
                writer.str(region.as_str());
                writer.u32(*uses);
            }
            TokenPurpose::Enroll { name, role } => {
                writer.u8(2);
                writer.str(name);
                role.write_field(writer);
            }
        }
        writer.u64(*expires_ms);
        writer.str(actor);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let purpose = match reader.u8()? {
            1 => TokenPurpose::Join(reader.option(read_region_name)?),
            2 => TokenPurpose::Enroll { name: reader.string()?, role: Role::read_field(reader)? },
            3 => TokenPurpose::JoinMany { region: read_region_name(reader)?, uses: reader.u32()? },
            _ => return Err(DecodeError("unknown token purpose")),
        };
        Ok(TokenRow { purpose, expires_ms: reader.u64()?, actor: reader.string()? })
    }
}

fn read_region_name(reader: &mut Reader<'_>) -> Result<RegionName, DecodeError> {
    RegionName::parse(reader.str()?).map_err(|_| DecodeError("region name is malformed"))
}

/// The revision at which the cluster's secrets were exposed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExposureRow(pub(crate) Revision);

impl_row!(ExposureRow(_));
