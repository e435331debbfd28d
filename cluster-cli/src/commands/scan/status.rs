//! `scan status` shows the queue and the workers. `scan retry` queues images again.

use clap::Args;
use proto::admin::{RetryScansRequest, ScanStatusRequest, ScanStatusResponse, ScanWait, ScanWorker, ScheduledRefusal};

use super::database;
use crate::commands::image::image;
use crate::commands::listing::{QUERY, prefix};
use crate::output::{Cell, Style, table, units, warn};
use crate::{Client, CommonArgs, Failure, WRITE};

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli scan retry team/api          the images under this prefix whose scan failed or is incomplete
  cluster-cli scan retry team/api:v1       this image, whatever its status
  cluster-cli scan retry / --all           every image, as after a total loss")]
pub(crate) struct ScanRetry {
    /// Repository prefix, / for all repositories, or an image by tag or digest
    #[arg(value_name = "REPOSITORY[:TAG]", value_parser = target)]
    target: RetryScansRequest,
    /// Repeat every scan under the prefix, whatever its status
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    common: CommonArgs,
}

fn target(text: &str) -> Result<RetryScansRequest, String> {
    if !text.contains([':', '@']) {
        return Ok(RetryScansRequest { repository: prefix(text)?, ..RetryScansRequest::default() });
    }
    let image = image(text)?;
    Ok(RetryScansRequest { repository: image.repository.to_string(), reference: image.reference, all: false })
}

pub(super) async fn retry(ScanRetry { target, all, common }: ScanRetry) -> Result<(), Failure> {
    let request = RetryScansRequest { all, ..target };
    let response = common.endpoints.call(WRITE, &request, Client::retry_scans).await?;
    common.output.print(&response, |_| match response.queued {
        0 => "no image needs another scan\n".to_owned(),
        queued => format!("{} queued; follow with `cluster-cli scan status`\n", units::count(queued, "image")),
    })
}

pub(super) async fn show(CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let status = endpoints.call(QUERY, &ScanStatusRequest {}, Client::scan_status).await?;
    output.print(&status, |colour| render(&status, colour))?;
    warn(&status.warnings);
    Ok(())
}

fn render(status: &ScanStatusResponse, colour: bool) -> String {
    let mut text = database::render(status.database.as_ref(), colour);
    text += &format!("{:<12}{}\n\n", "Queue", describe_queue(status));
    let empty = "no worker is running; start one with `cluster-cli scan worker`";
    let heading = ["WORKER", "ACCOUNT", "REGION", "SCANNER", "ISOLATION", "LAST SEEN"];
    text += &table::render_or(empty, &heading, status.workers.iter().map(worker_row), colour);
    text += &table::section(&["REPOSITORY", "JOBS", "OLDEST", "REASON"], status.waits.iter().map(wait_row), colour);
    if status.more {
        text += "more jobs are waiting than are listed\n";
    }
    let refusals = status.scheduled_refusals.iter().map(refusal_row);
    text + &table::section(&["IMAGE", "PULLS REFUSED IN", "REASON"], refusals, colour)
}

fn describe_queue(status: &ScanStatusResponse) -> String {
    let ScanStatusResponse { queued_images, queued_rescans, oldest_ms, backfilling, .. } = *status;
    if queued_images + queued_rescans == 0 && !backfilling {
        return "empty".to_owned();
    }
    format!(
        "{} and {}, the oldest for {}{}",
        units::count(queued_images, "image"),
        units::count(queued_rescans, "rescan"),
        units::duration_ms(oldest_ms),
        if backfilling { "; earlier images are still being added" } else { "" },
    )
}

fn worker_row(worker: &ScanWorker) -> Vec<Cell> {
    let style = if worker.isolation == "none" { Style::Warn } else { Style::Plain };
    vec![
        Cell::from(&worker.name),
        Cell::from(&worker.account),
        Cell::from(&worker.region),
        Cell::from(&worker.scanner),
        Cell::styled(&worker.isolation, style),
        Cell::from(format!("{} ago", units::duration_ms(worker.seen_ago_ms))),
    ]
}

fn wait_row(wait: &ScanWait) -> Vec<Cell> {
    vec![
        Cell::from(&wait.repository),
        Cell::number(units::thousands(wait.jobs)),
        Cell::number(units::duration_ms(wait.oldest_ms)),
        Cell::from(&wait.reason),
    ]
}

fn refusal_row(refusal: &ScheduledRefusal) -> Vec<Cell> {
    vec![
        Cell::from(format!("{}@{}", refusal.repository, refusal.digest)),
        Cell::number(units::duration_ms(refusal.grace_ends_in_ms)),
        Cell::from(&refusal.reason),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_takes_a_repository_or_an_image() {
        let reference = |text| target(text).map(|request| request.reference).ok();
        assert_eq!(reference("team/api").as_deref(), Some(""));
        assert_eq!(reference("team/api:v1").as_deref(), Some("v1"));
        assert_eq!([reference("team/api:"), reference("team/api@v1:"), reference("Team")], [None, None, None]);
    }
}
