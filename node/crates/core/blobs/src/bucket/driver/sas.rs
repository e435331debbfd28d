//! Signs Azure URLs (shared access signatures) that are valid at once, even if this node's clock is ahead.
//!
//! `object_store` makes a signature start "now", and has no option for it. The start is optional, so this module leaves
//! it out of both the URL and the signed string. A user delegation key must have a start, which is moved into the past.

use std::time::Duration;

use domain::calendar;
use futures_util::future::BoxFuture;
use http::Method;
use object_store::azure::{MicrosoftAzure, MicrosoftAzureBuilder};
use object_store::client::{
    self, CryptoProvider, DigestAlgorithm, DigestContext, HmacContext, HttpRequest, SigningAlgorithm,
};
use object_store::path::Path;
use object_store::signer::{Signer, Url};
use object_store::{Error, Result};
use ring::hmac;
use runtime::clock;

use super::connector::Connector;

/// The clock skew that Azure tolerates in requests.
const SKEW_MS_MAX: u64 = 15 * 60 * 1000;

/// Its client only signs URLs: [`WithoutStart`] would break the signature of any request.
#[derive(Debug)]
pub(super) struct SasSigner(MicrosoftAzure);

impl SasSigner {
    /// Fails for settings that rule out signed URLs.
    pub(super) fn new(builder: MicrosoftAzureBuilder, connector: Connector) -> Result<SasSigner> {
        let builder = builder.with_http_connector(connector.with_hook(backdate_delegation_key));
        builder.with_crypto_provider(std::sync::Arc::new(WithoutStart)).build().map(SasSigner)
    }
}

impl Signer for SasSigner {
    fn signed_url<'signer, 'path, 'future>(
        &'signer self,
        method: Method,
        path: &'path Path,
        expires_in: Duration,
    ) -> BoxFuture<'future, Result<Url>>
    where
        'signer: 'future,
        'path: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let mut url = self.0.signed_url(method, path, expires_in).await?;
            let pairs: Vec<_> = url.query_pairs().into_owned().filter(|(name, _)| name != "st").collect();
            url.query_pairs_mut().clear().extend_pairs(pairs);
            Ok(url)
        })
    }
}

async fn backdate_delegation_key(mut request: HttpRequest) -> Result<HttpRequest> {
    let body = request.body().as_bytes().and_then(|bytes| str::from_utf8(bytes).ok()).unwrap_or_default();
    if let Some((before, rest)) = body.split_once("<Start>")
        && let Some((_, after)) = rest.split_once("</Start>")
    {
        let start = calendar::format_utc(clock::wall_ms().saturating_sub(SKEW_MS_MAX)).replace(' ', "T");
        *request.body_mut() = format!("{before}<Start>{start}Z</Start>{after}").into();
    }
    Ok(request)
}

/// Signs a string with its second line emptied. That line is the start, in a service SAS and in a user delegation SAS.
#[derive(Debug)]
struct WithoutStart;

impl CryptoProvider for WithoutStart {
    fn hmac(&self, _sha256: DigestAlgorithm, secret: &[u8]) -> Result<Box<dyn HmacContext>> {
        Ok(Box::new(SasHmac { key: hmac::Key::new(hmac::HMAC_SHA256, secret), text: Vec::new(), tag: None }))
    }

    fn digest(&self, _: DigestAlgorithm) -> Result<Box<dyn DigestContext>> {
        Err(Error::NotSupported { source: "URLs cannot be signed for a customer-provided encryption key".into() })
    }

    fn sign(&self, _: SigningAlgorithm, _: &[u8]) -> Result<Box<dyn client::Signer>> {
        Err(Error::NotSupported { source: "a shared access signature uses only HMAC".into() })
    }
}

struct SasHmac {
    key: hmac::Key,
    text: Vec<u8>,
    tag: Option<hmac::Tag>,
}

impl HmacContext for SasHmac {
    fn update(&mut self, data: &[u8]) {
        self.text.extend_from_slice(data);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        let mut lines: Vec<&[u8]> = self.text.split(|byte| *byte == b'\n').collect();
        if let Some(start) = lines.get_mut(1) {
            *start = &[];
        }
        let tag: &hmac::Tag = self.tag.insert(hmac::sign(&self.key, &lines.join(&b'\n')));
        Ok(tag.as_ref())
    }
}
