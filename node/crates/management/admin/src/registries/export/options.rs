//! What a client asks of an export.

use std::collections::BTreeSet;
use std::time::Duration;

use archive::layout::ITEMS_MAX;
use boxed::boxed;
use domain::Digest;
use futures_util::TryStreamExt as _;
use futures_util::stream::BoxStream;
use proto::admin::ExportRequest;

use crate::Error;
use crate::error::VERSION_HINT;

/// The deadline for all messages of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(10);

/// See `ExportRequest` for the fields.
#[derive(Default)]
pub struct Options {
    pub prefix: String,
    pub allow_incomplete: bool,
    /// How the client turns on `allow_incomplete`, for hints.
    pub allow_incomplete_syntax: &'static str,
    pub dry_run: bool,
    pub inventory_only: bool,
    pub base: BTreeSet<Digest>,
    pub received: BTreeSet<Digest>,
    pub partial: Option<(Digest, u64)>,
}

impl Options {
    #[boxed]
    pub async fn read(mut requests: BoxStream<'_, Result<ExportRequest, Error>>) -> Result<Options, Error> {
        let reading = async {
            let first = requests.try_next().await?;
            let first = first.ok_or_else(|| Error::invalid("the export request is empty", VERSION_HINT))?;
            let mut options = Options {
                prefix: first.prefix.clone(),
                allow_incomplete: first.allow_incomplete,
                allow_incomplete_syntax: "--allow-incomplete",
                dry_run: first.dry_run,
                inventory_only: first.inventory_only,
                partial: first.partial_digest.parse().ok().map(|digest| (digest, first.partial_bytes)),
                ..Options::default()
            };
            options.add_digests(&first)?;
            while let Some(request) = requests.try_next().await? {
                options.add_digests(&request)?;
            }
            Ok(options)
        };
        let result = tokio::time::timeout(REQUEST_TIMEOUT, reading).await;
        result.map_err(|_| Error::unavailable("the export request did not arrive within 10 minutes", "retry"))?
    }

    fn add_digests(&mut self, request: &ExportRequest) -> Result<(), Error> {
        for (digests, texts) in [(&mut self.base, &request.base), (&mut self.received, &request.received)] {
            for text in texts {
                digests.insert(Digest::parse(text).map_err(|error| Error::invalid(error, VERSION_HINT))?);
            }
            if digests.len() > ITEMS_MAX {
                let message = format!("the inventories list more than {ITEMS_MAX} digests");
                return Err(Error::invalid(message, "pass only the inventory of this prefix"));
            }
        }
        Ok(())
    }

    pub(super) fn sends_content(&self) -> bool {
        !self.dry_run && !self.inventory_only
    }

    /// How many bytes of a blob the client has.
    pub(super) fn offset(&self, digest: &Digest, size: u64) -> u64 {
        self.partial.filter(|(partial, bytes)| partial == digest && *bytes <= size).map_or(0, |(_, bytes)| bytes)
    }
}
