//! An order at a certificate authority, proved by DNS (RFC 8555). The one door to instant-acme.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Uri};
use http_body_util::Limited;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, Error, HttpClient, Identifier, NewAccount,
    NewOrder, OrderStatus, RetryPolicy,
};
use serde::{Deserialize, Serialize};
use tls::{Client, Made, Protocol, Web};

/// Longest wait for the head of an answer, and its longest body.
const ANSWER_MAX: Duration = Duration::from_secs(30);
const BODY_BYTES_MAX: usize = 48 * 1024;
/// How the authority is asked whether it is through.
const POLL: RetryPolicy = RetryPolicy::new().timeout(Duration::from_mins(2));
const NO_DNS: &str = "the authority offers no proof by DNS";

/// What is known of an authority beside its directory.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Authority {
    /// Who vouches for its server (PEM); empty for those that the system believes.
    pub(crate) authorities: String,
    /// Mail address for its messages; may be empty.
    pub(crate) contact: String,
    /// URL and key of the account there, once there is one.
    pub(crate) account: Option<serde_json::Value>,
}

/// An order that waits for its proofs.
pub(super) struct Order(instant_acme::Order);

struct Http(Web<BodyWrapper<Bytes>>);

impl HttpClient for Http {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let web = self.0.clone();
        Box::pin(async move {
            if request.uri().scheme_str() != Some("https") {
                return Err(Error::Other("an authority is asked by https:// only".into()));
            }
            let answer = tokio::time::timeout(ANSWER_MAX, web.ask(request)).await;
            let answer = answer.map_err(|_| Error::Other("the authority does not answer".into()))?;
            let answer = answer
                .map_err(|error| Error::Other(format!("the authority is not reached: {}", error.cause()).into()))?;
            Ok(answer.map(|body| Limited::new(body, BODY_BYTES_MAX)).into())
        })
    }
}

impl Authority {
    /// Whether that can be the URL of a directory.
    pub(crate) fn is_directory(url: &str) -> bool {
        url.parse::<Uri>().is_ok_and(|url| url.scheme_str() == Some("https"))
    }

    async fn account(&mut self, directory: &str) -> Result<Account, Error> {
        let authorities = self.authorities.clone();
        let client =
            tokio::task::spawn_blocking(move || Client::trusting_or_system(&authorities, Protocol::Http1)).await;
        let client = client.map_err(|error| Error::Other(error.into()))?.map_err(|error| Error::Other(error.into()))?;
        let builder = Account::builder_with_http(Box::new(Http(Web::new(Some(client)))));
        // Another release of the library may not read it: a new account is as good.
        if let Some(known) = self.account.as_ref().and_then(|known| serde_json::from_str(&known.to_string()).ok()) {
            return builder.from_credentials(known).await;
        }
        let mail = format!("mailto:{}", self.contact);
        let contact = Vec::from_iter((!self.contact.is_empty()).then_some(mail.as_str()));
        let new = NewAccount { contact: &contact, terms_of_service_agreed: true, only_return_existing: false };
        let (account, credentials) = builder.create(&new, directory.to_owned(), None).await?;
        self.account = Some(serde_json::to_value(credentials)?);
        Ok(account)
    }

    /// Orders a certificate for a name and all directly below it. Gives the texts that the authority will look for.
    pub(super) async fn begin(&mut self, directory: &str, name: &str) -> Result<(Order, Vec<String>), String> {
        let begun = async {
            let names = [name.to_owned(), format!("*.{name}")].map(Identifier::Dns);
            let mut order = self.account(directory).await?.new_order(&NewOrder::new(&names)).await?;
            let (mut all, mut proofs) = (order.authorizations(), Vec::new());
            while let Some(mut one) = all.next().await.transpose()? {
                if one.status == AuthorizationStatus::Pending {
                    proofs.push(one.challenge(ChallengeType::Dns01).ok_or(NO_DNS)?.key_authorization().dns_value());
                }
            }
            Ok((Order(order), proofs))
        };
        begun.await.map_err(|error: Error| error.to_string())
    }
}

impl Order {
    /// Tells the authority to look, and has it sign a new key.
    pub(super) async fn finish(self) -> Result<Made, String> {
        let Order(mut order) = self;
        let finished = async {
            let mut all = order.authorizations();
            while let Some(mut one) = all.next().await.transpose()? {
                if one.status == AuthorizationStatus::Pending {
                    one.challenge(ChallengeType::Dns01).ok_or(NO_DNS)?.set_ready().await?;
                }
            }
            if order.poll_ready(&POLL).await? != OrderStatus::Ready {
                // Only the challenges say why.
                let mut all = order.authorizations();
                while let Some(mut one) = all.next().await.transpose()? {
                    if let Some(problem) = one.refresh().await?.challenges.iter().find_map(|tried| tried.error.clone())
                    {
                        return Err(Error::Api(problem));
                    }
                }
            }
            let key = order.finalize().await?;
            Ok(Made { certificate: order.poll_certificate(&POLL).await?, key })
        };
        finished.await.map_err(|error| error.to_string())
    }
}
