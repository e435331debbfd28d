//! Fetches the pages of inventory listings, and formats the cells that several of them have.

use clap::Args;
use health::images::{ImageState, block_label, summarize_deployments};
use itertools::Itertools as _;
use proto::admin::{self, ContentSize, FoundImage, ImageSummary, QuotaUsage};
use serde::Serialize;
use tonic::Status;

use crate::client::CallOptions;
use crate::output::units::{self, DASH};
use crate::output::{Cell, Style, errln, table};
use crate::value_parsers::repository;
use crate::{Client, CommonArgs, Endpoints, Failure, READ};

/// A node builds its index for the first query.
pub(crate) const QUERY: CallOptions = CallOptions { deadline: std::time::Duration::from_secs(60), ..READ };
/// A page of the largest items still fits in one gRPC message.
const PAGE_ITEMS: u32 = 500;

#[derive(Args, Clone, Debug)]
pub(crate) struct ListOptions {
    /// Maximum number of entries to show. Default: all
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    #[command(flatten)]
    pub(super) common: CommonArgs,
}

pub(super) trait Paged: Serialize {
    fn count(&self) -> usize;
    fn next(&self) -> Option<String>;
    fn append(&mut self, page: Self);
}

/// Each page is read by itself, so a later one can have a gap that the first lacks.
fn add_gap<T: Default + PartialEq>(known: &mut T, of_page: T) {
    if *known == T::default() {
        *known = of_page;
    }
}

/// The fields after `with` say that the answer is incomplete.
macro_rules! impl_paged {
    ($($response:ident $(with $($gap:ident),+)?);*) => {$(
        impl Paged for admin::$response {
            fn count(&self) -> usize {
                self.items.len()
            }
            fn next(&self) -> Option<String> {
                self.next.clone()
            }
            fn append(&mut self, page: Self) {
                self.items.extend(page.items);
                self.next = page.next;
                $($(add_gap(&mut self.$gap, page.$gap);)+)?
            }
        }
    )*};
}

impl_paged!(ListNamespacesResponse; ListRepositoriesResponse; ListTagsResponse; ListImagesResponse);
impl_paged!(ShowScanResponse with partial, warnings; FindImagesResponse with partial, warnings);
impl_paged!(ListScanExceptionsResponse; ListDerivedImagesResponse with partial, warnings);
impl_paged!(ListSignersResponse; ListGatesResponse; ListGateOverridesResponse; ListForeignSettingsResponse);
impl_paged!(ListBlocksResponse; ListReportersResponse; ListDeploymentsResponse);
impl_paged!(SearchResponse; ShowUsageResponse; ListUnusedResponse with warning; ListSitesResponse);

impl ListOptions {
    /// Prints all pages as one response. `request` gets the cursor and the page size.
    pub(super) async fn print<Q: Clone, T: Paged>(
        &self,
        request: impl Fn(String, u32) -> Q,
        rpc: impl AsyncFn(&Client, Q) -> Result<T, Status>,
        render: impl FnOnce(&T, bool) -> String,
    ) -> Result<(), Failure> {
        self.print_pages(request, rpc, render).await?;
        warn_if_stale(&self.common.endpoints).await;
        Ok(())
    }

    /// Like [`ListOptions::print`], but then fails if the answer is stale, or if `check` finds it incomplete.
    pub(super) async fn print_and_check<Q: Clone, T: Paged>(
        &self,
        request: impl Fn(String, u32) -> Q,
        rpc: impl AsyncFn(&Client, Q) -> Result<T, Status>,
        render: impl FnOnce(&T, bool) -> String,
        check: impl FnOnce(&T) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let all = self.print_pages(request, rpc, render).await?;
        let checked = check(&all);
        // The regions whose absence costs the quorum are still named.
        let gaps = checked.as_ref().err().map(|failure| failure.details.clone()).unwrap_or_default();
        require_current(&self.common.endpoints).await.map_err(|failure| failure.with_details(gaps)).and(checked)
    }

    async fn print_pages<Q: Clone, T: Paged>(
        &self,
        request: impl Fn(String, u32) -> Q,
        rpc: impl AsyncFn(&Client, Q) -> Result<T, Status>,
        render: impl FnOnce(&T, bool) -> String,
    ) -> Result<T, Failure> {
        let all = fetch_pages(&self.common.endpoints, self.limit, request, rpc).await?;
        let note = if all.next().is_some() { "The list stops at --limit.\n" } else { "" };
        self.common.output.print(&all, |colour| render(&all, colour) + note)?;
        Ok(all)
    }
}

/// A node without quorum answers from its local state. Returns what to call it, if it has none.
async fn stale_source(endpoints: &Endpoints) -> Result<Option<String>, Failure> {
    if endpoints.is_registry() {
        let identity = endpoints.get("/whoami").await?;
        return Ok((identity["as_of"]["stale"] == true).then(|| "the region".to_owned()));
    }
    let status = endpoints.call(READ, &admin::NodeStatusRequest {}, Client::node_status).await?;
    Ok((!status.quorum_heard).then_some(status.member))
}

pub(super) async fn warn_if_stale(endpoints: &Endpoints) {
    if let Ok(Some(source)) = stale_source(endpoints).await {
        errln!("warning: this may be out of date, because {source} has no quorum; run `cluster-cli status`");
    }
}

/// For a command whose exit code is a verdict, which an old state cannot give.
pub(super) async fn require_current(endpoints: &Endpoints) -> Result<(), Failure> {
    let Some(source) = stale_source(&endpoints.clone().quiet()).await? else { return Ok(()) };
    let message = format!("this answer may be out of date, because {source} has no quorum");
    Err(Failure::unavailable(message, "ask another region, or retry when `cluster-cli status` shows a quorum"))
}

/// Parses `team`, `team/`, or `/` for the empty prefix.
pub(super) fn prefix(text: &str) -> Result<String, String> {
    match text.strip_suffix('/').unwrap_or(text) {
        "" => Ok(String::new()),
        name => repository(name).map(|name| name.to_string()),
    }
}

/// Renders labelled values, without the empty ones.
pub(super) fn facts(facts: &[(&str, String)]) -> String {
    let line = |(label, value): &(&str, String)| format!("  {label:<13} {}\n", domain::text::escape(value));
    facts.iter().filter(|(_, value)| !value.is_empty()).map(line).collect()
}

pub(super) fn last_uses(image: &FoundImage) -> String {
    image.used.iter().map(|last| format!("{} {}", last.region, time(last.last_used_at_ms))).join(", ")
}

pub(super) fn time(at_ms: u64) -> String {
    if at_ms == 0 { DASH.to_owned() } else { units::timestamp(at_ms) }
}

pub(super) fn number(count: u64) -> Cell {
    Cell::number(units::thousands(count))
}

pub(super) fn bytes(count: u64) -> Cell {
    Cell::number(units::bytes(count))
}

pub(super) fn names(names: &[String], has_more: bool) -> String {
    if names.is_empty() { DASH.to_owned() } else { names.join(", ") + if has_more { ", …" } else { "" } }
}

pub(super) fn describe_size(size: Option<ContentSize>) -> String {
    let ContentSize { bytes, shared_bytes, exclusive_bytes } = size.unwrap_or_default();
    let [bytes, shared, exclusive] = [bytes, shared_bytes, exclusive_bytes].map(units::bytes);
    format!("{bytes}, of which {shared} is shared; a deletion would free {exclusive}")
}

pub(super) fn describe_quota(QuotaUsage { resource, used, limit, counting, .. }: &QuotaUsage) -> String {
    let usage = match resource.as_str() {
        "bytes" => format!("{} of {}", units::bytes(*used), units::bytes(*limit)),
        _ => format!("{} of {} {resource}", units::thousands(*used), units::thousands(*limit)),
    };
    usage + if *counting { " (still counting)" } else { "" }
}

/// The CONTENT, SIZE, PULLS and REPLICATION columns.
pub(super) fn image_cells(image: &ImageSummary) -> Vec<Cell> {
    let content = match image.platforms.len() {
        0 => image.kind.clone(),
        1 | 2 => image.platforms.join(", "),
        count => format!("{count} platforms"),
    };
    let state = ImageState::from_code(&image.availability);
    let replication = match (image.bytes, &image.incomplete_regions[..]) {
        (None, _) => DASH.into(),
        (_, regions) if regions.is_empty() || state != ImageState::Available => state_cell(state),
        (_, regions) => Cell::styled(format!("incomplete in {}", regions.join(", ")), Style::Warn),
    };
    let replication = unless_blocked(replication, &image.blocked, image.partly_blocked);
    let size = image.bytes.map_or(Cell::number(DASH), bytes);
    vec![content.into(), size, number(image.pulls.unwrap_or_default().pulls), replication]
}

/// Takes the green from a cell of a blocked image.
pub(super) fn unless_blocked(cell: Cell, reason: &str, is_partial: bool) -> Cell {
    if cell.style == Style::Good && block_label(reason, is_partial).is_some() { cell.text.into() } else { cell }
}

/// Empty unless the image is blocked.
pub(super) fn block_note(reason: &str, is_partial: bool) -> Cell {
    block_label(reason, is_partial).map_or_else(Cell::default, |label| Cell::styled(label.to_lowercase(), Style::Bad))
}

/// Says that an image is blocked, and where it runs.
pub(super) fn image_note(image: &ImageSummary) -> Cell {
    let block = block_note(&image.blocked, image.partly_blocked);
    let Some(deployed) = summarize_deployments(&image.deployed) else { return block };
    if block.text.is_empty() {
        deployed.into()
    } else {
        Cell::styled(format!("{}, {deployed}", block.text), block.style)
    }
}

/// Like [`table::render_or`], with a last column for the notes if any row has one.
pub(super) fn table_with_notes(
    empty: &str,
    heading: &[&str],
    rows: impl Iterator<Item = (Vec<Cell>, Cell)>,
    colour: bool,
) -> String {
    let rows = Vec::from_iter(rows);
    let has_notes = rows.iter().any(|(_, note)| !note.text.is_empty());
    let heading = Vec::from_iter(heading.iter().copied().chain(has_notes.then_some("NOTE")));
    let rows = rows.into_iter().map(|(cells, note)| cells.into_iter().chain(has_notes.then_some(note)).collect());
    table::render_or(empty, &heading, rows, colour)
}

pub(super) fn state_cell(state: ImageState) -> Cell {
    let style = match state {
        ImageState::Available => Style::Good,
        ImageState::PartlyCached | ImageState::Sparse => Style::Plain,
        ImageState::MissingLayers | ImageState::Unavailable => Style::Bad,
    };
    Cell::styled(state.label().to_lowercase(), style)
}

/// Merges the pages of a listing, up to `limit` items.
pub(super) async fn fetch_pages<Q: Clone, T: Paged>(
    endpoints: &Endpoints,
    limit: Option<u32>,
    request: impl Fn(String, u32) -> Q,
    rpc: impl AsyncFn(&Client, Q) -> Result<T, Status>,
) -> Result<T, Failure> {
    let page_size = |count| limit.unwrap_or(u32::MAX).saturating_sub(count as u32).min(PAGE_ITEMS);
    let mut all = endpoints.call(QUERY, &request(String::new(), page_size(0_usize)), &rpc).await?;
    while let (Some(after), limit @ 1..) = (all.next(), page_size(all.count())) {
        all.append(endpoints.call(QUERY, &request(after, limit), &rpc).await?);
    }
    Ok(all)
}
