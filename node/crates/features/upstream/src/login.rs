//! The login for a remote registry: a stored password, or the output of a Docker credential helper.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use runtime::clock::{self, Instant};
use runtime::retry::{Attempt, LastProgress, RetryPolicy};
use tls::Url;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Mutex;

use crate::endpoint::{Endpoint, NodeSettings};
use crate::error::{Error, ErrorKind};
use crate::{parse, well_known};

const OUTPUT_BYTES_MAX: u64 = 64 * 1024;
/// Helpers do not report an expiry.
const OUTPUT_AGE_MAX: Duration = Duration::from_secs(300);
/// The key under which Docker stores its login for Docker Hub.
const DOCKER_HUB_KEY: &str = "https://index.docker.io/v1/";

#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) username: String,
    pub(crate) secret: String,
}

pub(crate) enum LoginSource {
    Anonymous,
    Password(Login),
    Helper(Helper),
}

pub(crate) struct Helper {
    program: PathBuf,
    server: String,
    timeout: Duration,
    last_run: Mutex<Option<(Instant, Result<Login, Error>)>>,
}

impl LoginSource {
    pub(crate) fn new(endpoint: &Endpoint, root: &Url, secret: String, node: &NodeSettings) -> Result<Self, Error> {
        let name = &endpoint.credential_helper;
        if name.is_empty() {
            let login = Login { username: endpoint.username.clone(), secret };
            return Ok(if login.secret.is_empty() { LoginSource::Anonymous } else { LoginSource::Password(login) });
        }
        let program = node.helper_program(name).ok_or_else(|| {
            let advice = "add it to `upstream.credential_helpers` in the configuration of every node, and restart them";
            let message = format!("this node may not run the credential helper `{name}`; {advice}");
            Error::new(ErrorKind::Misconfigured, message)
        })?;
        let is_hub = root.origin().ascii_serialization() == well_known::DOCKER_HUB;
        let server = if is_hub { DOCKER_HUB_KEY } else { root.authority() }.to_owned();
        Ok(LoginSource::Helper(Helper { program, server, timeout: node.timeout / 2, last_run: Mutex::default() }))
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        matches!(self, LoginSource::Anonymous)
    }

    /// A helper runs again if its output is older than `rejected_at`. Concurrent callers share one run.
    pub(crate) async fn get(&self, rejected_at: Option<Instant>) -> Result<Option<Login>, Error> {
        let helper = match self {
            LoginSource::Anonymous => return Ok(None),
            LoginSource::Password(login) => return Ok(Some(login.clone())),
            LoginSource::Helper(helper) => helper,
        };
        let asked_at = clock::now();
        let mut last_run = helper.last_run.lock().await;
        match &*last_run {
            Some((at, Ok(login))) if Some(*at) > rejected_at && asked_at < *at + OUTPUT_AGE_MAX => {
                Ok(Some(login.clone()))
            }
            Some((at, Err(error))) if *at > asked_at => Err(error.clone()),
            previous => {
                // A login usually lasts for hours, so it outlives an outage of the helper's service.
                let unrejected = previous.clone().filter(|(at, login)| login.is_ok() && Some(*at) > rejected_at);
                let result = helper.run().await.or_else(|error| unrejected.map_or(Err(error), |(_, login)| login));
                *last_run = Some((clock::now(), result.clone()));
                result.map(Some)
            }
        }
    }
}

impl Helper {
    /// The error omits the helper's output, which may contain a secret.
    async fn run(&self) -> Result<Login, Error> {
        let Helper { program, server, timeout, .. } = self;
        let attempt = |_| async move {
            match execute(program, server).await {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => Attempt::Transient(Err(error)),
                result => Attempt::Final(result),
            }
        };
        let policy = RetryPolicy { window: *timeout / 2, silence: *timeout / 3, is_hedged: true };
        let progress = LastProgress::default();
        let reason = match tokio::time::timeout(*timeout, policy.run(&progress, attempt)).await {
            Ok(Ok(login)) => return Ok(login),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no answer within {timeout:?}"),
        };
        let message = format!("the credential helper {} failed for {server}: {reason}", program.display());
        Err(Error::new(ErrorKind::Misconfigured, message).with_advice("run its `get` command as the node's user"))
    }
}

async fn execute(program: &Path, server: &str) -> io::Result<Login> {
    tls::drill::permit_outbound()?;
    let mut command = tokio::process::Command::new(program);
    command.arg("get").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
    let (mut child, mut output) = (command.spawn()?, Vec::new());
    if let Some(mut stdin) = child.stdin.take() {
        // A helper may exit without reading its input.
        let _unread = stdin.write_all(format!("{server}\n").as_bytes()).await;
    }
    if let Some(stdout) = child.stdout.take()
        && stdout.take(OUTPUT_BYTES_MAX + 1).read_to_end(&mut output).await? as u64 > OUTPUT_BYTES_MAX
    {
        return Err(io::Error::other("it printed more than 64 KiB"));
    }
    let status = child.wait().await?;
    if !status.success() {
        // The exit status does not tell a throttled service from a wrong setup.
        return Err(io::Error::new(io::ErrorKind::Interrupted, status.to_string()));
    }
    let login = parse::helper_output(&output).map(|(username, secret)| Login { username, secret });
    login.ok_or_else(|| io::Error::other("its output is not JSON with `Username` and `Secret`"))
}
