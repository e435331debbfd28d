//! Runs the steps of a feature through one interface.

use std::time::Duration;

use domain::Severity;
use tests::cluster::WAIT_TIMEOUT;
use tests::scanning::{Scanner, finding};
use tests::wait;
use tokio::time::{Instant, timeout};

use super::bystander::Pushes;
use super::cli::{Cli, Output};
use super::results::{Cost, Outcome, Sample};
use super::table::{Feature, Spelling, Step};
use super::template::Values;
use super::testbed::Testbed;
use super::{content, http};
use crate::options::Interface;
use crate::tools::COMMAND_TIMEOUT;

/// Each scanned image has the advisories `CVE-2099-0` and up.
const FINDINGS: usize = 20;

/// The user of one interface.
pub(super) struct User {
    interface: Interface,
    /// Set for the two interfaces of the CLI.
    cli: Option<Cli>,
    values: Values,
}

pub(super) struct Session<'a> {
    testbed: &'a Testbed,
    user: User,
    steps_started: usize,
    /// A needed step has failed, or a step that timed out may still be running.
    has_stopped: bool,
}

/// Prepares what the sessions of a cluster share.
pub(super) async fn set_up(testbed: &Testbed, feature: &Feature, interfaces: &[Interface]) -> Result<(), String> {
    let values = testbed.values(0)?;
    for action in &feature.setup {
        act(testbed, &values, action).await?;
    }
    if !feature.is_scanned {
        return Ok(());
    }
    // The repositories that get the same image later share its result.
    let mut scanner = Scanner::start(&testbed.cluster).await;
    let advisory = |number| finding(&format!("CVE-2099-{number}"), &format!("library-{number}"), Severity::High);
    let findings = Vec::from_iter((0..FINDINGS).map(advisory));
    for &interface in interfaces {
        let prefix = content::prefix(interface);
        act(testbed, &values, &format!("policy set {prefix} --scan on")).await?;
        let image = content::image(interface, 0);
        let pushed = testbed.cluster.at(0).push_image(&format!("{prefix}/app-0"), "v1", &image).await;
        pushed.map_err(|error| format!("cannot push an image to scan: {error:?}"))?;
        scanner.report(&image.manifest.digest, &findings).await;
    }
    Ok(())
}

/// Runs a request or a command at the leader.
async fn act(testbed: &Testbed, values: &Values, action: &str) -> Result<String, String> {
    let acting = async {
        if http::is_request(action) {
            return http::call_all(&testbed.local_client(), &values.fill_lines(action)).await;
        }
        let line = testbed.local_cli.with_consent(&values.fill(action)).await?;
        Ok(testbed.local_cli.run(&line).await?.text)
    };
    timeout(COMMAND_TIMEOUT, acting).await.map_err(|_| format!("`{action}` took over {COMMAND_TIMEOUT:?}"))?
}

/// Repeats a request at the leader until its response contains a text.
async fn poll(testbed: &Testbed, values: &Values, condition: Option<&(String, String)>) -> Result<(), String> {
    let Some((request, expected)) = condition else { return Ok(()) };
    let client = testbed.local_client();
    let lines = values.fill_lines(request);
    let expected = values.fill(expected);
    let is_met = || async {
        let response = http::call_all(&client, &lines).await?;
        if response.contains(&expected) { Ok(()) } else { Err(format!("`{request}` returns {response:.300}")) }
    };
    wait::try_until(WAIT_TIMEOUT, is_met).await
}

impl User {
    /// Logs in, and pushes the interface's images.
    pub(super) async fn prepare(
        testbed: &Testbed,
        feature: &Feature,
        interface: Interface,
        items: usize,
    ) -> Result<User, String> {
        let cli = match interface {
            Interface::Key => Some(testbed.log_in_with_key().await?),
            Interface::Account => Some(testbed.log_in_with_account().await?),
            Interface::Api | Interface::Console => None,
        };
        let layer = content::image(interface, 0).blobs[1].digest();
        let mut values = testbed.values(items)?.with("$prefix", content::prefix(interface)).with("$layer", layer);
        if let Some(shape) = feature.images {
            values = values.with("$digest", content::push(&testbed.cluster.at(0), shape, interface, items).await?);
        }
        if let Some(shape) = feature.remote_images {
            content::push(&testbed.remote.direct(), shape, interface, items).await?;
        }
        for action in &feature.prepare {
            act(testbed, &values, action).await?;
        }
        if feature.has_refusals {
            content::cause_refusals(&testbed.local_client(), testbed.cluster.regions[0].http, interface, items).await?;
        }
        poll(testbed, &values, feature.prepared.as_ref()).await?;
        Ok(User { interface, cli, values })
    }
}

impl<'a> Session<'a> {
    pub(super) fn new(testbed: &'a Testbed, user: User) -> Session<'a> {
        Session { testbed, user, steps_started: 0, has_stopped: false }
    }

    /// `None` if the interface does not have this step.
    pub(super) async fn run(&mut self, step: &Step, time_limit: Duration) -> Option<Sample> {
        self.steps_started += 1;
        let spelling = step.spelling(self.user.interface, self.testbed.is_previous_release);
        let outcome = match spelling {
            Some(_) if self.has_stopped => Outcome::NotRun,
            Some(spelling) => self.measure(step, spelling, time_limit).await.unwrap_or_else(Outcome::Failed),
            None if self.has_stopped => return None,
            None => Outcome::Failed(self.substitute(step).await.err()?),
        };
        self.has_stopped |= match outcome {
            Outcome::Measured(_) | Outcome::NotRun => false,
            Outcome::Failed(_) => step.is_needed,
            Outcome::TimedOut(_) => true,
        };
        Some(Sample { step: step.name.clone(), interface: self.user.interface, outcome })
    }

    /// Writes the step's file, and runs its preparations.
    async fn prepare(&self, step: &Step) -> Result<Values, String> {
        let name = format!("{}-{}", self.user.interface, self.steps_started);
        let file = self.testbed.write(&name, &self.user.values.fill(&step.file))?;
        let output = file.with_extension("out");
        let values = self.user.values.clone().with("$file", file.display()).with("$output", output.display());
        for action in &step.before {
            act(self.testbed, &values, action).await?;
        }
        Ok(values)
    }

    async fn substitute(&self, step: &Step) -> Result<(), String> {
        let Some(action) = step.substitute(self.testbed.is_previous_release) else { return Ok(()) };
        let values = self.prepare(step).await?;
        act(self.testbed, &values, action).await?;
        self.await_end(step, &values).await
    }

    async fn measure(&self, step: &Step, spelling: Spelling<'_>, time_limit: Duration) -> Result<Outcome, String> {
        let values = self.prepare(step).await?;
        let command = match spelling {
            Spelling::Command(line) => self.testbed.local_cli.with_consent(&values.fill(line)).await?,
            Spelling::Request(_) | Spelling::Page(_) | Spelling::Form(_) => String::new(),
        };
        self.testbed.settle().await?;
        let before = self.testbed.counters_before().await?;
        let started = Instant::now();
        let performing = async {
            let output = self.perform(spelling, &command, &values).await?;
            self.await_end(step, &values).await?;
            Ok::<_, String>((output, started.elapsed()))
        };
        let performing = timeout(time_limit, performing);
        let (performed, pushes) = match &self.testbed.bystander {
            Some(bystander) => bystander.push_during(performing).await?,
            None => (performing.await, Pushes::default()),
        };
        let Ok(performed) = performed else { return Ok(Outcome::TimedOut(time_limit)) };
        let (output, time) = performed?;
        let after = self.testbed.counters_after().await?;
        let expected = values.fill(&step.shows);
        if self.user.interface != Interface::Console && !output.text.contains(&expected) {
            return Err(format!("the output lacks `{expected}`: {:.300}", output.text));
        }
        Ok(Outcome::Measured(Cost {
            time,
            cpu: after.cpu - before.cpu + output.cpu,
            log_entries: (after.log_entries - before.log_entries).saturating_sub(pushes.count),
            connections: after.connections - before.connections,
            node_peak_bytes: self.testbed.peak_bytes(),
            cli_peak_bytes: output.peak_bytes,
            other_wait: pushes.longest,
        }))
    }

    /// `command` is the complete line of a [`Spelling::Command`].
    async fn perform(&self, spelling: Spelling<'_>, command: &str, values: &Values) -> Result<Output, String> {
        let mut output = Output::default();
        let client = self.testbed.client();
        match spelling {
            Spelling::Command(_) => {
                output = self.user.cli.as_ref().ok_or("the CLI is not logged in")?.run(command).await?
            }
            Spelling::Request(line) => output.text = http::call_all(&client, &values.fill_lines(line)).await?,
            Spelling::Page(path) => http::open_page(&client, &values.fill(path)).await?,
            Spelling::Form(line) => http::submit_form(&self.testbed.visitor(), &values.fill(line)).await?,
        }
        Ok(output)
    }

    /// Waits for the work that continues in the cluster.
    async fn await_end(&self, step: &Step, values: &Values) -> Result<(), String> {
        if let Some(command) = step.wait.as_ref().filter(|_| self.user.cli.is_none()) {
            self.testbed.local_cli.run(&values.fill(command)).await?;
        }
        poll(self.testbed, values, step.poll.as_ref()).await
    }
}
