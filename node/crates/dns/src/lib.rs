//! Floor 1: the registry's own name, answered by its nodes. Which region for whom, and what a DNS packet asks for.
//!
//! Everything here is a plain function of what it is given: no socket, no clock, no log. The roof (`node/src/dns`) listens, and
//! says which regions may be answered. Where a rule comes from an RFC it stands beside it.
//!
//! ```text
//! reply            a packet comes, a packet goes
//! defence          how often somebody is answered; cookies that prove an address
//! ask              what a packet asks for
//! view             what there is below the name, for whom
//! round_trips      how fast regions reach networks of clients
//! zone             the names, and the records that are the same for everybody
//! record_set       records of one name and type
//! key              keys of DNSSEC
//! choice           the nearest regions
//! health           which regions are well
//! countries        the operator's table of addresses by country
//! atlas            what is known of addresses
//! ```

mod ask;
mod atlas;
mod choice;
mod countries;
mod defence;
mod health;
mod key;
mod record_set;
mod reply;
mod round_trips;
mod view;
mod zone;

pub use ask::Over;
pub use atlas::{Atlas, Block, Origin};
pub use countries::{BadTable, read_countries};
pub use defence::{Cookies, Limit};
pub use health::{Health, Seen};
pub use key::Key;
pub use reply::{Defence, Request, Said, reply};
pub use round_trips::{RoundTrips, Times, fastest, measured_as};
pub use view::{View, Why};
pub use zone::{BadZone, Region, Zone};
