//! Tickets carry a client's login through a redirect to another region, because clients drop their credentials when
//! the host changes. A ticket is valid for one blob of one repository, and grants nothing by itself.

use std::sync::Arc;

use boxed::boxed;
use credentials::Signer;
use domain::{RepositoryName, Revision};
use runtime::clock;
use serde::{Deserialize, Serialize};
use state::access::AccessControl;

use crate::authorizer::{Authorizer, PULL};
use crate::caller::Caller;
use crate::client::Client;
use crate::error::Error;

const PREFIX: &str = "lsb1-";
/// Includes the clock difference between regions.
const LIFETIME_MS: u64 = 5 * 60 * 1000;

#[derive(Serialize, Deserialize)]
struct Ticket {
    name: String,
    generation: u64,
    /// `REPOSITORY@DIGEST`.
    blob: String,
    expires_ms: u64,
}

fn open(signer: &Signer, text: &str, blob: &str, now_ms: u64) -> Option<Client> {
    let ticket =
        signer.open::<Ticket>(PREFIX, text).filter(|ticket| ticket.blob == blob && now_ms < ticket.expires_ms)?;
    Some(Client::Authenticated { name: ticket.name, generation: Revision(ticket.generation), token: None })
}

impl Authorizer {
    /// `None` for a client that has not logged in.
    pub fn issue_ticket(
        &self,
        client: &Client,
        repository: &RepositoryName,
        digest: &str,
    ) -> Result<Option<String>, registry::ReadFault> {
        let Client::Authenticated { name, generation, .. } = client else { return Ok(None) };
        let ticket = Ticket {
            name: name.clone(),
            generation: generation.0,
            blob: format!("{repository}@{digest}"),
            expires_ms: clock::wall_ms() + LIFETIME_MS,
        };
        Ok(Some(self.registry.token_signer()?.seal(PREFIX, &ticket)))
    }

    /// Authorizes a blob download against the current grants. `None` leaves the decision to the request's credentials.
    #[boxed]
    pub async fn redeem_ticket(
        &self,
        caller: &Caller<'_>,
        ticket: &str,
        repository: &RepositoryName,
        digest: &str,
    ) -> Result<Option<(Client, Arc<AccessControl>)>, Error> {
        let mut access = self.local_permissions().await?;
        if !access.is_login_required || !ticket.starts_with(PREFIX) {
            return Ok(None);
        }
        let blob = format!("{repository}@{digest}");
        let Some(client) = open(&self.registry.token_signer()?, ticket, &blob, clock::wall_ms()) else {
            return Ok(None);
        };
        caller.record_for_access_log(&client);
        if !client.is_still_allowed(&access, Some(repository), PULL) {
            // The issuing region may know a newer grant.
            access = self.registry.access_linearizable().await.unwrap_or(access);
        }
        Ok(client.is_still_allowed(&access, Some(repository), PULL).then_some((client, access)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_opens_one_blob_until_it_expires() {
        let signer = Signer::new(b"secret", "token");
        let ticket = Ticket { name: "ada".to_owned(), generation: 7, blob: "eu/app@a".to_owned(), expires_ms: 100 };
        let text = signer.seal(PREFIX, &ticket);
        assert_eq!(open(&signer, &text, "eu/app@a", 99).unwrap().name(), Some("ada"));
        assert!(open(&signer, &text, "eu/app@a", 100).is_none());
        assert!(open(&signer, &text, "eu/app@b", 99).is_none());
        assert!(open(&Signer::new(b"other", "token"), &text, "eu/app@a", 99).is_none());
    }
}
