//! `import`: copies another registry into the cluster, and cuts over to the copy.

pub(crate) mod args;
mod render;
pub(super) mod restore;

use health::remotes::image;
use proto::admin::change_import_request::Change;
use proto::admin::{
    ChangeImportRequest, ChangeRemoteResponse, CutoverImport, FinishImport, ImportStatus, PreviewChangeRequest,
    ShowImportsRequest,
};

use self::args::{ImportCommand, ImportStart};
use super::policies::preview::Review;
use super::remote::follow::{self, Job as _};
use super::remote::{CONNECT, Named, TRANSFER, not_found, or_empty};
use super::user::import::Accounts;
use super::verify;
use crate::client::CallOptions;
use crate::output::units::{count, thousands};
use crate::output::{Json, shell_word, warn};
use crate::{Client, CommonArgs, Failure, Progress, READ};

/// The node opens the source before it answers, and may have to decompress it.
const START: CallOptions = CallOptions { is_write: true, ..TRANSFER };

pub(crate) async fn run(command: ImportCommand) -> Result<(), Failure> {
    let (import, change, outcome) = match command {
        ImportCommand::Start(options) => return start(*options).await,
        ImportCommand::List(common) | ImportCommand::Status { name: None, common, .. } => return list(common).await,
        ImportCommand::Status { name: Some(name), wait, watch, common } => {
            let import = Named { name, common };
            if watch {
                return follow::watch(import.common.output, async || fetch(&import).await).await;
            }
            if wait {
                return wait_for_pass(&import, &[]).await;
            }
            return fetch(&import).await?.print(import.common.output);
        }
        ImportCommand::Verify(import) => return compare(&import).await,
        ImportCommand::Finish { import, waive, force, review } => {
            return finish(&import, FinishImport { force, waive }, review).await;
        }
        ImportCommand::Sync { import, wait: true } => {
            warn(&send(&import, Change::Sync(true)).await?.warnings);
            return wait_for_pass(&import, &[]).await;
        }
        ImportCommand::Sync { import, wait: false } => (import, Change::Sync(true), "will run another pass"),
        ImportCommand::Cutover { import, source_url } => {
            let change = Change::Cutover(CutoverImport { source_url: or_empty(source_url) });
            return cut_over(&import, change).await;
        }
        ImportCommand::Pause(import) => (import, Change::Pause(true), "is paused"),
        ImportCommand::Resume { import, dry_run: true } => {
            let request = ChangeImportRequest { name: import.name.clone(), change: Some(Change::PreviewResume(true)) };
            let endpoints = import.common.endpoints.clone().quiet();
            return import.print_preview(&endpoints.call(TRANSFER, &request, Client::change_import).await?);
        }
        ImportCommand::Resume { import, dry_run: false } => (import, Change::Pause(false), "is resumed"),
        ImportCommand::Cancel { import, review } => return cancel(&import, review).await,
    };
    let change = send(&import, change).await?;
    import.print_change(&change, &format!("import {} {outcome}", import.name))
}

async fn cut_over(import: &Named, change: Change) -> Result<(), Failure> {
    let change = send(import, change).await?;
    let next = if change.warnings.is_empty() { "you can switch DNS" } else { "resolve the warnings before DNS moves" };
    let text = format!("import {} is cut over, and its repositories accept pushes; {next}", import.name);
    import.print_change(&change, &text)
}

async fn send(Named { name, common }: &Named, change: Change) -> Result<ChangeRemoteResponse, Failure> {
    let request = ChangeImportRequest { name: name.clone(), change: Some(change) };
    common.endpoints.call(CONNECT, &request, Client::change_import).await
}

async fn fetch(Named { name, common }: &Named) -> Result<ImportStatus, Failure> {
    let request = ShowImportsRequest { name: name.clone() };
    let imports = common.endpoints.clone().quiet().call(READ, &request, Client::show_imports).await?.imports;
    imports.into_iter().find(|import| import.name == *name).ok_or_else(|| not_found("import", name))
}

async fn wait(import: &Named) -> Result<ImportStatus, Failure> {
    follow::wait(async || fetch(import).await).await
}

async fn list(common: CommonArgs) -> Result<(), Failure> {
    let imports = common.endpoints.call(READ, &ShowImportsRequest::default(), Client::show_imports).await?.imports;
    common.output.print_each(&imports, |colour| render::list(&imports, colour))
}

async fn start(options: ImportStart) -> Result<(), Failure> {
    let ImportStart { htpasswd, dry_run, wait, common, .. } = options.clone();
    let request = options.into_request()?;
    let accounts = htpasswd.as_deref().map(Accounts::read).transpose()?;
    let import = Named { name: request.name.clone(), common };
    let CommonArgs { endpoints, output } = &import.common;
    let mut warnings = Vec::new();
    if dry_run {
        let progress = Progress::stderr();
        progress.show("reading the source");
        let plan = endpoints.call(TRANSFER, &request, Client::plan_import).await?;
        drop(progress);
        warn(&plan.warnings);
        output.print(&plan, |colour| render::plan(&plan, colour))?;
    } else if wait {
        warnings = endpoints.call(START, &request, Client::start_import).await?.warnings;
        warn(&warnings);
    } else {
        let (change, name) = (endpoints.call(START, &request, Client::start_import).await?, shell_word(&import.name));
        let text = format!("import {name} has started; follow it with `cluster-cli import status {name} --wait`");
        import.print_change(&change, &text)?;
    }
    let created = match accounts {
        Some(accounts) => accounts.create(endpoints, &[], dry_run).await?.into_result(),
        None => Ok(()),
    };
    if wait && !dry_run { created.and(wait_for_pass(&import, &warnings).await) } else { created }
}

/// Fails if the work that was waited for did not run to its end.
fn check_completed(status: &ImportStatus) -> Result<(), Failure> {
    let name = shell_word(&status.name);
    let (problem, hint) = match status.state.as_str() {
        "paused" => ("is paused".to_owned(), format!("run `cluster-cli import resume {name}`")),
        "failing" if status.busy => (
            format!("is failing: {}", status.last_error),
            format!("fix the cause; the import keeps retrying until `cluster-cli import cancel {name}`"),
        ),
        "failing" => (format!("failed: {}", status.last_error), retry_hint(status)),
        _ => return Ok(()),
    };
    Err(Failure::failed(format!("import {name} {problem}"), hint))
}

fn retry_hint(status: &ImportStatus) -> String {
    format!("fix any reported cause, then run `cluster-cli import sync {} --wait`", shell_word(&status.name))
}

/// The text output omits the notices that are among the printed `warnings`.
async fn wait_for_pass(import: &Named, warnings: &[String]) -> Result<(), Failure> {
    let status = wait(import).await?;
    let mut shown = status.clone();
    shown.notices.retain(|notice| !warnings.contains(notice));
    import.common.output.print(&status, |colour| shown.render(colour))?;
    check_completed(&status)?;
    match status.progress.unwrap_or_default().images_failed {
        0 => Ok(()),
        failed => {
            Err(Failure::failed(format!("{} could not be imported", count(failed, "image")), retry_hint(&status)))
        }
    }
}

async fn compare(import: &Named) -> Result<(), Failure> {
    warn(&send(import, Change::Verify(true)).await?.warnings);
    let status = wait(import).await?;
    check_completed(&status)?;
    let incomplete = || Failure::failed(format!("the verification did not run: {}", status.last_error), "retry");
    let result = status.verification.as_ref().ok_or_else(incomplete)?;
    let prefix = status.settings.as_ref().map(|settings| &settings.prefix);
    let integrity = verify::scan_prefix(or_empty(prefix), import.common.clone()).await?;
    let heading = match prefix.filter(|prefix| !prefix.is_empty()) {
        Some(prefix) => format!("integrity of all repositories under {prefix}:\n"),
        None => "integrity of the whole registry:\n".to_owned(),
    };
    let text = |_| render::verification(&status, &[]) + &heading + &verify::render(&integrity);
    import.common.output.print(&Json::of(&status).with("integrity", verify::to_json(&integrity, false)), text)?;
    if result.difference_count > 0 {
        let message = format!("verification found {}", count(result.difference_count, "difference"));
        return Err(Failure::failed(message, retry_hint(&status)));
    }
    if result.unchecked_count > 0 {
        let message =
            format!("verification could not check {} of the source's items", thousands(result.unchecked_count));
        return Err(Failure::failed(message, "fix the reported cause at the source, and run this command again"));
    }
    verify::check_report(&integrity, false)
}

/// Retention skips the repositories of an import until it ends.
async fn approve_end(Named { name, common }: &Named, review: Review) -> Result<bool, Failure> {
    review.approve(common, PreviewChangeRequest { end_import: Some(name.clone()), ..Default::default() }).await
}

async fn cancel(import: &Named, review: Review) -> Result<(), Failure> {
    if !approve_end(import, review).await? {
        return Ok(());
    }
    let text = format!("import {} is removed; the images that it copied remain", import.name);
    import.print_change(&send(import, Change::Cancel(true)).await?, &text)
}

async fn finish(import: &Named, request: FinishImport, review: Review) -> Result<(), Failure> {
    if !approve_end(import, review).await? {
        return Ok(());
    }
    let waived = request.waive.clone();
    let warnings = send(import, Change::Finish(request)).await?.warnings;

    warn(&warnings);
    let status = wait(import).await?;
    let text = |colour| status.render(colour) + &render::verification(&status, &status.problems);
    import.common.output.print(&status, text)?;
    if status.state == "finished" || status.state == "paused" {
        return check_completed(&status);
    }
    let cause = match &status.verification {
        _ if !status.last_error.is_empty() => status.last_error.as_str(),
        Some(result) if result.difference_count == 0 => "parts of the source could not be checked",
        _ => "it differs from the source",
    };
    let problems = status.verification.iter().flat_map(|result| result.differences.iter().chain(&result.unchecked));
    let blocking = problems.filter(|problem| problem.kind != "extra").map(image).find(|item| !waived.contains(item));
    let waiver = blocking.map(|item| format!("--waive {} to accept that item, or ", shell_word(&item)));
    let hint = format!(
        "fix the cause and run this command again, or add {}--force to detach the source anyway",
        waiver.unwrap_or_default()
    );
    Err(Failure::failed(format!("import {} is not finished: {cause}", status.name), hint))
}
