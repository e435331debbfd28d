//! The keys of refused pushes (format level 14 and later). They share one key space:
//!
//! | Key | Value |
//! | --- | --- |
//! | `0` | The number of refused pushes |
//! | `1 ‖ account ‖ 0 ‖ position` | The refused push |
//! | `2 ‖ position` | Its account and repository, for eviction and for the list of a namespace |
//!
//! A position is the revision of the report and the push's number in it.

use domain::event::Position;
use domain::{RepositoryName, Revision};

use super::space::{KeyBuilder, KeyPart, Space};
use crate::codec::{DecodeError, impl_row};

/// The length of the position at the end of a key.
pub(crate) const POSITION_BYTES: usize = 16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RefusalCount(pub(crate) u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RefusalOrderRow {
    pub(crate) account: String,
    pub(crate) repository: RepositoryName,
}

impl_row!(RefusalCount(_));
impl_row!(RefusalOrderRow { account, repository });

impl KeyPart for Position {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        let (revision, number) = <(Revision, u64) as KeyPart>::parse(key)?;
        Ok(Position { revision, number: u32::try_from(number).map_err(|_| DecodeError("number in key is too large"))? })
    }
}

fn with_position(key: KeyBuilder, position: Position) -> Vec<u8> {
    key.u64(position.revision.0).u64(position.number.into()).build()
}

fn of_account(account: &str) -> KeyBuilder {
    KeyBuilder::new(Space::Refusals).raw(&[1]).raw(account.as_bytes()).raw(&[0])
}

fn in_order() -> KeyBuilder {
    KeyBuilder::new(Space::Refusals).raw(&[2])
}

pub(crate) fn count_key() -> Vec<u8> {
    KeyBuilder::new(Space::Refusals).raw(&[0]).build()
}

pub(crate) fn account_prefix(account: &str) -> Vec<u8> {
    of_account(account).build()
}

/// The key prefix of the accounts whose names begin with `start`.
pub(crate) fn accounts_prefix(start: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Refusals).raw(&[1]).raw(start.as_bytes()).build()
}

pub(crate) fn refusal_key(account: &str, position: Position) -> Vec<u8> {
    with_position(of_account(account), position)
}

pub(crate) fn order_prefix() -> Vec<u8> {
    in_order().build()
}

pub(crate) fn order_key(position: Position) -> Vec<u8> {
    with_position(in_order(), position)
}
