//! `user import`: creates users from an `htpasswd` file.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::Args;
use credentials::htpasswd::{self, Account, FILE_BYTES_MAX, LineError};
use domain::encoding::decode_lossy;
use proto::admin::{Groups, SetPrincipalRequest, SetPrincipalResponse};
use serde::Serialize;

use crate::client::batch::OnRefusal;
use crate::commands::access::rpc::fetch_access;
use crate::output::{errln, print_json, shell_word};
use crate::{Client, CommonArgs, Endpoints, Exit, Failure, WRITE};

const LISTED_FAILURES_MAX: usize = 50;

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli user import /etc/docker/registry/htpasswd --group migrated

Users keep their passwords. Existing accounts are not changed, and no permissions are granted. Lines that cannot be
imported are listed, and the exit code is then 1.")]
pub(crate) struct UserImport {
    /// File with bcrypt hashes, at most 4 MiB
    file: PathBuf,
    /// Add the new users to this group (repeatable)
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// Check the file without creating users
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) async fn run(UserImport { file, groups, dry_run, common }: UserImport) -> Result<(), Failure> {
    let report = Accounts::read(&file)?.create(&common.endpoints, &groups, dry_run).await?;
    if common.output.json {
        print_json(&report)?;
    }
    report.into_result()
}

/// The content of an `htpasswd` file that has at least one entry.
pub(crate) struct Accounts(Vec<u8>);

#[derive(Default, Serialize)]
pub(crate) struct Report {
    created: Vec<String>,
    existing: Vec<String>,
    failed: Vec<FailedLine>,
}

#[derive(Serialize)]
struct FailedLine {
    line: usize,
    reason: String,
    /// The command that creates the account with a new password, if its name is valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
}

impl FailedLine {
    fn new(line: usize, error: &LineError, groups: &[String]) -> FailedLine {
        let command = match error {
            LineError::NotBcrypt(name) | LineError::Cost(name) => {
                let options: String = groups.iter().map(|group| format!(" --group {}", shell_word(group))).collect();
                Some(format!("cluster-cli user create {}{options}", shell_word(name)))
            }
            LineError::Syntax | LineError::Name | LineError::Reserved(_) => None,
        };
        FailedLine { line, reason: error.to_string(), command }
    }

    fn describe(&self) -> String {
        let advice = self.command.as_ref().map(|command| format!("; to enter its password, run `{command}`"));
        format!("line {}: {}{}", self.line, self.reason, advice.unwrap_or_default())
    }
}

impl Accounts {
    pub(crate) fn read(path: &Path) -> Result<Accounts, Failure> {
        let (mut bytes, hint) = (Vec::new(), "name the htpasswd file of the old registry");
        let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
        let length = read.map_err(|error| Failure::io("read", path, &error, hint))?;
        let bytes = decode_lossy(&bytes).into_owned().into_bytes();
        let problem = if length > FILE_BYTES_MAX {
            "is larger than 4 MiB"
        } else if bytes.contains(&0) {
            "is not UTF-8 text"
        } else if htpasswd::parse(&bytes).is_empty() {
            "has no accounts"
        } else {
            return Ok(Accounts(bytes));
        };
        Err(Failure::usage(format!("{} {problem}", path.display()), hint))
    }

    /// Creates the users that do not exist, and prints a summary on stderr.
    pub(crate) async fn create(
        &self,
        endpoints: &Endpoints,
        groups: &[String],
        dry_run: bool,
    ) -> Result<Report, Failure> {
        let accounts = fetch_access(endpoints, None).await?.principals;
        let existing: HashMap<_, _> = accounts.iter().map(|account| (account.name.as_str(), account)).collect();
        let mut report = Report::default();
        let mut new_users = Vec::new();
        for (line, entry) in htpasswd::parse(&self.0) {
            match entry {
                Err(LineError::NotBcrypt(name) | LineError::Cost(name)) if existing.contains_key(name.as_str()) => {
                    report.existing.push(name);
                }
                Err(error) => report.failed.push(FailedLine::new(line, &error, groups)),
                Ok(Account { name, .. }) if existing.get(name).is_some_and(|account| account.is_robot) => {
                    let reason = format!("`{name}` is a robot here, so the password in the file would not work");
                    report.failed.push(FailedLine { line, reason, command: None });
                }
                Ok(Account { name, .. }) if existing.contains_key(name) => report.existing.push(name.to_owned()),
                Ok(Account { name, .. }) if dry_run => report.created.push(name.to_owned()),
                Ok(Account { name, hash }) => {
                    let kept = hash.to_owned();
                    let groups = Some(Groups { names: groups.to_vec() });
                    let request =
                        SetPrincipalRequest { name: name.to_owned(), is_new: true, kept, groups, ..Default::default() };
                    new_users.push((line, request));
                }
            }
        }
        report.add_users(endpoints, new_users).await?;
        let verb = if dry_run { "to create" } else { "created" };
        errln!("users: {} {verb}, {} already existed", report.created.len(), report.existing.len());
        if let Some(first) = report.created.first().filter(|_| !dry_run) {
            let grantee = groups.first().map_or_else(|| first.clone(), |group| format!("@{group}"));
            errln!("next: cluster-cli grant {} push PREFIX", shell_word(&grantee));
        }
        Ok(report)
    }
}

impl Report {
    /// Creates the users, each of which comes with its line.
    async fn add_users(
        &mut self,
        endpoints: &Endpoints,
        users: Vec<(usize, SetPrincipalRequest)>,
    ) -> Result<(), Failure> {
        let (lines, requests): (Vec<_>, Vec<_>) = users.into_iter().unzip();
        let mut results = BTreeMap::new();
        let record = |position: usize, result: Result<SetPrincipalResponse, Failure>| {
            results.insert(position, result);
            spinner::count(results.len(), requests.len());
        };
        endpoints.call_each(WRITE, OnRefusal::Continue, &requests, Client::set_principal, record).await;
        for (position, result) in results {
            match result {
                Ok(_) => self.created.push(requests[position].name.clone()),
                Err(failure) if failure.exit == Exit::Unavailable => return Err(failure),
                Err(failure) => {
                    self.failed.push(FailedLine { line: lines[position], reason: failure.message, command: None });
                }
            }
        }
        self.failed.sort_by_key(|failed| failed.line);
        Ok(())
    }

    pub(crate) fn into_result(self) -> Result<(), Failure> {
        if self.failed.is_empty() {
            return Ok(());
        }
        let details = self.failed.iter().take(LISTED_FAILURES_MAX).map(FailedLine::describe).collect();
        let message = format!("{} of the htpasswd entries cannot be imported", self.failed.len());
        let hint = "correct or remove those lines, and import the file again; an account that you rename keeps its \
                    password";
        Err(Failure::failed(message, hint).with_details(details))
    }
}
