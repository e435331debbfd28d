//! By what a receiver knows that a webhook is ours. Source: Standard Webhooks 1.0.0, the symmetric scheme.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;

const PREFIX: &str = "whsec_";

/// Signs the requests of a webhook.
pub struct WebhookKey(hmac::Key);

impl WebhookKey {
    /// Random bytes as the secret that a receiver is given.
    pub fn text(random: &[u8; 32]) -> String {
        format!("{PREFIX}{}", STANDARD.encode(random))
    }

    /// Reads such a secret; none for any other text.
    pub fn parse(text: &str) -> Option<WebhookKey> {
        let secret = STANDARD.decode(text.strip_prefix(PREFIX)?).ok()?;
        Some(WebhookKey(hmac::Key::new(hmac::HMAC_SHA256, &secret)))
    }

    /// One signature of `webhook-signature`. Unit of `at_s`: seconds since the Unix epoch.
    pub fn sign(&self, id: &str, at_s: u64, body: &str) -> String {
        let mut signed = hmac::Context::with_key(&self.0);
        signed.update(format!("{id}.{at_s}.").as_bytes());
        signed.update(body.as_bytes());
        format!("v1,{}", STANDARD.encode(signed.sign()))
    }
}
