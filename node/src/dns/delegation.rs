//! Finds out whether the parent zone delegates the registry's name. The node looks a random name up with the machine's
//! resolver, and sees whether the query reaches its own name server. No cache can hold an answer for that name.

use domain::digest::encode_hex;
use parking_lot::Mutex;

use super::DnsServer;

/// The label that is being looked up, until a query for it arrives.
#[derive(Default)]
pub(super) struct Watch(Mutex<Option<String>>);

impl Watch {
    pub(super) fn observe(&self, packet: &[u8]) {
        self.0.lock().take_if(|label| packet.windows(label.len()).any(|it| it.eq_ignore_ascii_case(label.as_bytes())));
    }
}

impl DnsServer {
    /// False if the name is delegated, or if this node cannot tell. The resolver may ask another of the cluster's name
    /// servers, so a caller repeats the check.
    pub(crate) async fn seems_undelegated(&self, name: &str) -> bool {
        let label = encode_hex(&runtime::random::bytes::<8>());
        *self.0.delegation.0.lock() = Some(label.clone());
        let has_answer = self.listen().is_some() && tls::resolver::has_answer(format!("{label}.{name}.")).await;
        self.0.delegation.0.lock().take().is_some() && has_answer
    }
}
