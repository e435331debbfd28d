//! `limit`: manages the rate limits of registry clients.

use clap::{Args, Subcommand};
use domain::rate_limit::{Rate, RateLimit, parse_bandwidth, parse_burst, parse_subject};
use itertools::Itertools as _;
use policy::rate_limits::{from_message, request};
use proto::admin::{ListRateLimitsRequest, SetRateLimitRequest};

use crate::client::omitted;
use crate::output::{Cell, table, units, warn};
use crate::{Client, CommonArgs, Failure, READ, WRITE};

const SET_HELP: &str = "\
Examples:
  cluster-cli limit set @ci --requests 50/s --burst 500 --bandwidth 200MB/s
  cluster-cli limit set anonymous --requests 100/min --observe
  cluster-cli limit set '*' --requests 20/s --manifest-pushes 100/min
  cluster-cli limit set anonymous --clear observe
  cluster-cli limit set deployer --unlimited

An account gets its own rule, or else that of its most generous group, or else the default. What that rule leaves out
is unlimited. Each account, and each anonymous address, gets the full limits on each node.";

#[derive(Debug, Subcommand)]
pub(crate) enum LimitCommand {
    /// List the rate limits
    List {
        /// Show only the rules that apply to this user or robot, or to `anonymous`
        #[arg(long = "account", value_name = "NAME")]
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        client: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Create or change a rate limit. Excess requests wait for up to 10 s, and are then refused
    #[command(after_help = SET_HELP)]
    Set(LimitSet),
    /// Remove a rate limit
    Remove {
        /// User or robot name, @GROUP, `anonymous`, or '*' for the default
        #[arg(value_parser = parse_subject)]
        subject: String,
        #[command(flatten)]
        common: CommonArgs,
    },
}

#[derive(Args, Clone, Debug)]
pub(crate) struct LimitSet {
    /// User or robot name, @GROUP, `anonymous`, or '*' for the default. A user's limit includes the user's robots
    #[arg(value_parser = parse_subject)]
    subject: String,
    /// Manifest reads, listings and upload starts, such as 50/s, 100/min or 200/h
    #[arg(long, value_name = "RATE", value_parser = Rate::parse, allow_hyphen_values = true)]
    requests: Option<Rate>,
    /// Requests that an idle account may send without waiting. Defaults to one second's worth, or 10 at slow rates
    #[arg(long, value_name = "COUNT", value_parser = parse_burst, allow_hyphen_values = true)]
    burst: Option<u32>,
    /// Manifest pushes, such as 100/min
    #[arg(long, value_name = "RATE", value_parser = Rate::parse, allow_hyphen_values = true)]
    manifest_pushes: Option<Rate>,
    /// Blob bytes in each direction, such as 200MB/s. Transfers are slowed down, and never refused
    #[arg(long, value_name = "SIZE/s", value_parser = parse_bandwidth, allow_hyphen_values = true)]
    bandwidth: Option<u64>,
    /// Count and log what exceeds the limits, but never delay or refuse it
    #[arg(long)]
    observe: bool,
    /// Exempt the subject from the limits of its groups and from the default
    #[arg(long, conflicts_with_all = ["requests", "burst", "manifest_pushes", "bandwidth", "observe"])]
    unlimited: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn run(command: LimitCommand) -> Result<(), Failure> {
    match command {
        LimitCommand::List { client, common } => list(client, common).await,
        LimitCommand::Set(options) => set(options).await,
        LimitCommand::Remove { subject, common } => change(&subject, None, common).await,
    }
}

async fn set(options: LimitSet) -> Result<(), Failure> {
    let LimitSet { subject, requests, burst, manifest_pushes, bandwidth, observe, unlimited, common } = options;
    let limit = RateLimit { requests, burst, manifest_pushes, bandwidth, is_observed: observe };
    if limit.is_unlimited() && !unlimited && omitted::settings().is_empty() {
        let hint = "pass --requests, --manifest-pushes or --bandwidth, or --unlimited for an exemption";
        return Err(Failure::usage("the rule has no rate or bandwidth", hint));
    }
    change(&subject, Some(limit), common).await
}

/// `None` removes the rule.
async fn change(subject: &str, limit: Option<RateLimit>, common: CommonArgs) -> Result<(), Failure> {
    let request = SetRateLimitRequest { keep: omitted::settings(), ..request(subject, limit) };
    let response = common.endpoints.call(WRITE, &request, Client::set_rate_limit).await?;
    let limit = response.limit.as_ref().map(from_message).or(limit);
    warn(&response.warnings);
    let revision = units::thousands(response.revision);
    common.output.print(&response, |_| match &limit {
        Some(limit) => format!("rate limit for {subject} as of revision {revision}: {}\n", describe(limit)),
        None => format!("rate limit for {subject} removed at revision {revision}\n"),
    })
}

fn describe(limit: &RateLimit) -> String {
    if limit.is_unlimited() {
        return "unlimited".to_owned();
    }
    let values = limit.effective_options().into_iter().filter_map(|(name, value)| Some(format!("{name} {}", value?)));
    values.chain(limit.is_observed.then(|| "only observed".to_owned())).join(", ")
}

async fn list(client: Option<String>, CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let query = ListRateLimitsRequest { client: client.unwrap_or_default() };
    let rules = endpoints.call(READ, &query, Client::list_rate_limits).await?.limits;
    output.print_each(&rules, |colour| {
        let empty = "no rate limits found; set one with `cluster-cli limit set NAME --requests 50/s`";
        let rows = rules.iter().map(|rule| {
            let mut row = vec![Cell::from(&rule.subject)];
            for (_, value) in from_message(rule).effective_options() {
                row.push(value.as_deref().unwrap_or("unlimited").into());
            }
            row.push(Cell::from(if rule.observe { "observed" } else { "enforced" }));
            row
        });
        table::render_or(empty, &["SUBJECT", "REQUESTS", "BURST", "MANIFEST PUSHES", "BANDWIDTH", "MODE"], rows, colour)
    })
}
