//! `pulls`: who pulled an image, according to the pull logs of all nodes.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use proto::admin::{ListPullsRequest, ListPullsResponse, PullRecord};

use crate::commands::listing::{ListOptions, Paged};
use crate::output::{Cell, table, units};
use crate::value_parsers::duration_ms;
use crate::{Client, Exit, Failure};

/// `sha256:` and 12 digits.
const SHORT_DIGEST_BYTES: usize = 19;

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli pulls hub/library/base:3 --since 7d
  cluster-cli pulls payments --account payments/ci

A tag stands for every image that it named in the period. The pulls of an image include those of its platforms, and of
its copies in other repositories. The command fails after the list if a region's pulls may be missing.")]
pub(crate) struct Pulls {
    /// A prefix, REPOSITORY:TAG, REPOSITORY@DIGEST or a digest. Default: all repositories whose pulls you may see
    #[arg(value_name = "IMAGE|DIGEST", value_parser = NonEmptyStringValueParser::new())]
    image: Option<String>,
    /// How far to look back. Default: for as long as pulls are kept
    #[arg(long, value_name = "DURATION", value_parser = duration_ms)]
    since: Option<u64>,
    /// Only list the pulls of this user or robot
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    account: Option<String>,
    #[command(flatten)]
    list: ListOptions,
}

impl Paged for ListPullsResponse {
    fn count(&self) -> usize {
        self.items.len()
    }

    fn next(&self) -> Option<String> {
        self.next.clone()
    }

    fn append(&mut self, page: Self) {
        self.items.extend(page.items);
        self.next = page.next;
        self.partial |= page.partial;
        for gap in page.gaps {
            if !self.gaps.iter().any(|known| known.member == gap.member && known.cause == gap.cause) {
                self.gaps.push(gap);
            }
        }
    }
}

pub(crate) async fn run(Pulls { image, since, account, list }: Pulls) -> Result<(), Failure> {
    let request = |after, limit| ListPullsRequest {
        image: image.clone().unwrap_or_default(),
        account: account.clone().unwrap_or_default(),
        since: since.map(|ms| format!("{ms}ms")).unwrap_or_default(),
        after,
        limit,
    };
    list.print_and_check(request, Client::list_pulls, render, check_complete).await
}

fn check_complete(response: &ListPullsResponse) -> Result<(), Failure> {
    let gaps = &response.gaps;
    let (exit, hint) = if gaps.is_empty() {
        return Ok(());
    } else if gaps.iter().any(|gap| gap.cause == "unreachable") {
        (Exit::Unavailable, "retry when `cluster-cli status` shows all regions")
    } else if gaps.iter().all(|gap| gap.complete_since_ms.is_some()) {
        (Exit::Failed, "for a complete list, choose a shorter period with --since")
    } else {
        (Exit::Failed, "look for the missing pulls in the access logs of those nodes")
    };
    let failure = Failure::new(exit, "the list is incomplete, so a pull may be missing", hint);
    Err(failure.with_details(gaps.iter().map(|gap| gap.message.clone()).collect()))
}

fn render(response: &ListPullsResponse, colour: bool) -> String {
    let empty = format!("no pulls found since {} UTC", units::timestamp(response.since_ms));
    let heading = ["TIME (UTC)", "ACCOUNT", "ADDRESS", "REGION", "IMAGE", "DIGEST", "REQUEST"];
    table::render_or(&empty, &heading, response.items.iter().map(row), colour)
}

fn row(pull: &PullRecord) -> Vec<Cell> {
    let PullRecord { account, address, region, repository, tag, digest, request, .. } = pull;
    vec![
        units::timestamp(pull.at_ms).into(),
        if account.is_empty() { "(anonymous)" } else { account }.into(),
        if pull.proxy { format!("{address} (proxy)").into() } else { Cell::or_dash(address) },
        Cell::from(region),
        if tag.is_empty() { repository.clone() } else { format!("{repository}:{tag}") }.into(),
        // No command could complete the short digest of an image that is gone.
        digest.get(..SHORT_DIGEST_BYTES).filter(|_| pull.stored).unwrap_or(digest).into(),
        Cell::from(request),
    ]
}
