//! Runs a scan worker inside `dev`, with a robot of its own.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::Path;

use clap::Parser as _;
use credentials::new_robot_secret;
use itertools::Itertools as _;
use proto::admin::{SetPolicyRequest, SetPrincipalRequest};

use super::DATA_HINT;
use super::process::MemberProcess;
use crate::commands::access::permissions::Permissions;
use crate::commands::access::rpc::{fetch_access, set_principal};
use crate::commands::grant::set_grant;
use crate::commands::policies::policy::rpc::set_policy;
use crate::commands::scan::worker::{ScanWorker, Worker};
use crate::output::{errln, outln};
use crate::{Endpoints, Failure};

const USERNAME: &str = "dev-scanner";
/// Relative to the data directory.
const PASSWORD_FILE: &str = "scanner.secret";
const LOG_FILE: &str = "scanner.log";

/// The first start also turns scanning on for all repositories. Without Trivy, the cluster stays unchanged.
pub(super) async fn start(members: &[MemberProcess], data: &Path) -> Result<Worker, Failure> {
    let (secret, secret_hash) = new_robot_secret();
    let password_file = data.join(PASSWORD_FILE);
    atomic_file::write(&password_file, &secret)
        .map_err(|error| Failure::io("write", &password_file, &error, DATA_HINT))?;
    let log_file = data.join(LOG_FILE);
    let log = OpenOptions::new().create(true).append(true).open(&log_file);
    let log = log.map_err(|error| Failure::io("write", &log_file, &error, DATA_HINT))?;
    let write_line = move |line: &str| {
        // Scanning continues without a log.
        let _ignored = writeln!(&log, "{}", domain::text::escape(line));
    };
    let registries = members.iter().map(|member| format!("http://{}", member.plan.registry_address())).join(",");
    let arguments = ["worker", "--registry", &registries, "--username", USERNAME, "--password-file", PASSWORD_FILE];
    let options = ScanWorker { password_file, ..ScanWorker::parse_from(arguments) };
    let worker = Worker::start(&options, Box::new(write_line)).await?;

    let endpoints = Endpoints::new(members.iter().map(|member| member.plan.peer_address()).collect()).quiet();
    let access = fetch_access(&endpoints, None).await?;
    let is_new = access.principals.iter().all(|principal| principal.name != USERNAME);
    if is_new {
        set_policy(&endpoints, &SetPolicyRequest { scan: Some(true), ..Default::default() }).await?;
    }
    let request = SetPrincipalRequest { name: USERNAME.to_owned(), is_new, kept: secret_hash, ..Default::default() };
    set_principal(&endpoints, &request).await?;
    set_grant(&endpoints, USERNAME, "", Permissions { scan: true, ..Permissions::default() }, Vec::new()).await?;
    outln!("  a scan worker is running, and logs to {}", log_file.display());
    if is_new {
        outln!("  it needs an advisory database: see `cluster-cli scan database set --help`");
    }
    Ok(worker)
}

/// Never returns, because the cluster runs on without its worker.
pub(super) async fn serve(worker: Option<&mut Worker>) {
    if let Some(worker) = worker {
        let failure = worker.serve().await;
        errln!("warning: the scan worker has stopped: {}", failure.message);
    }
    std::future::pending().await
}
