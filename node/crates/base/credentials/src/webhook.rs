//! Signs webhook requests so that receivers can authenticate them. Implements the symmetric scheme of Standard Webhooks
//! 1.0.0.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;

const SECRET_PREFIX: &str = "whsec_";

/// The HMAC key of one webhook.
pub struct WebhookKey(hmac::Key);

impl WebhookKey {
    /// Encodes random bytes as the `whsec_…` secret that is shared with the receiver.
    pub fn encode_secret(random: &[u8; 32]) -> String {
        format!("{SECRET_PREFIX}{}", STANDARD.encode(random))
    }

    /// Parses a `whsec_…` secret. Returns `None` if it is malformed.
    pub fn parse(text: &str) -> Option<WebhookKey> {
        let secret = STANDARD.decode(text.strip_prefix(SECRET_PREFIX)?).ok()?;
        Some(WebhookKey(hmac::Key::new(hmac::HMAC_SHA256, &secret)))
    }

    /// Returns one entry of the `webhook-signature` header. `timestamp_s` is Unix time.
    pub fn sign(&self, id: &str, timestamp_s: u64, body: &str) -> String {
        let mut context = hmac::Context::with_key(&self.0);
        context.update(format!("{id}.{timestamp_s}.").as_bytes());
        context.update(body.as_bytes());
        format!("v1,{}", STANDARD.encode(context.sign()))
    }
}
