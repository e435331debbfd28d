//! The only place that asks for consent. A terminal is asked. Elsewhere, a change with a risk needs `--yes`.
//!
//! A node finds the risks of most changes in its plan, and [`super::Endpoints`] asks for them, so a command needs no
//! code for that. A command calls [`obtain`] itself to ask once for several requests, or if its change has no plan.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, stderr, stdin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use clap::{Arg, ArgAction, ArgMatches, Command};
use domain::text::escape;
use policy::{RiskKind, risk};
use proto::admin::{Change, Risk};

use crate::failure::Failure;
use crate::output::{errln, warn};

const ID: &str = "yes";
/// The commands that get the flag although they have no `--dry-run`, after their parent.
const COMMANDS: [(&str, &str); 7] = [
    ("cluster-cli", "join"),
    ("cluster-cli", "audit"),
    ("cluster-cli", "events"),
    ("database", "accept"),
    ("cert", "set"),
    ("dns", "set"),
    ("dns", "stop"),
];
const UNCLASSIFIED: &str = "the node runs an earlier release, which cannot say what this change puts at risk";

static IS_GIVEN: AtomicBool = AtomicBool::new(false);
/// The keys of the risks that the user has accepted during this command.
static ACCEPTED: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());

/// Every command that can show a change with `--dry-run` gets `--yes`.
pub(crate) fn add_flags(parent: Command) -> Command {
    let name = parent.get_name().to_owned();
    let help = "Do not ask before a change deletes images, ends a protection or opens access";
    let flag = Arg::new(ID).long("yes").action(ArgAction::SetTrue).help(help);
    parent.mut_subcommands(|command| {
        let is_change = command.get_arguments().any(|arg| arg.get_long() == Some("dry-run"))
            || COMMANDS.contains(&(name.as_str(), command.get_name()));
        if is_change { command.arg(&flag) } else { add_flags(command) }
    })
}

pub(crate) fn configure(matches: &ArgMatches) {
    let is_set = |id| matches!(matches.try_get_one(id), Ok(Some(true)));
    match matches.subcommand() {
        Some((_, matches)) => configure(matches),
        None => IS_GIVEN.store(is_set(ID) || is_set("dry_run"), Ordering::Relaxed),
    }
}

/// True with `--yes`, and in a command's own dry run.
pub(crate) fn is_given() -> bool {
    IS_GIVEN.load(Ordering::Relaxed)
}

/// The risks that a node has reported. An older node's silence does not mean that there are none.
pub(crate) fn reported(risks: &[Risk], is_classified: bool) -> Vec<Risk> {
    if is_classified { risks.to_vec() } else { vec![RiskKind::Unknown.of(UNCLASSIFIED)] }
}

/// Fails unless the user accepts the risks, or has already done so. Returns true if it has asked, which takes long
/// enough for the plan to change.
pub(crate) fn obtain(risks: &[Risk]) -> Result<bool, Failure> {
    obtain_after(risks, || {})
}

/// Like [`obtain`], but shows the plan before it asks.
pub(super) fn obtain_for(plan: &Change) -> Result<bool, Failure> {
    obtain_after(&reported(&plan.risks, plan.classified), || {
        plan.summary.lines().for_each(|line| errln!("{}", escape(line)));
        plan.details.iter().for_each(|line| errln!("  {}", escape(line)));
        warn(plan.warnings.iter().map(|warning| &warning.text));
    })
}

fn obtain_after(risks: &[Risk], show_plan: impl FnOnce()) -> Result<bool, Failure> {
    let mut accepted = ACCEPTED.lock().unwrap_or_else(PoisonError::into_inner);
    let open = risk::unaccepted(risks, &accepted);
    if open.is_empty() || is_given() {
        return Ok(false);
    }
    if !accepted.is_empty() {
        errln!("The plan now has effects that you have not confirmed.");
    }
    show_plan();
    warn(open.iter().map(|risk| &risk.text));
    let effect = risk::describe(open.iter().copied());
    // The prompt goes to standard error, so the user sees it only if that is a terminal.
    if !stdin().is_terminal() || !stderr().is_terminal() {
        let message = format!("this change {effect}, and there is no terminal to confirm it; it was not made");
        return Err(Failure::usage(message, "if that is what you want, run the command again with --yes"));
    }
    let name = open.iter().map(|risk| risk.name_to_type.as_str()).find(|name| !name.is_empty());
    match name {
        Some(name) => errln!("This change {effect}. Type `{}` to confirm:", escape(name)),
        None => errln!("This change {effect}. Continue? [y/N]"),
    }
    let _pause = spinner::pause();
    let mut answer = String::new();
    if stdin().read_line(&mut answer).is_err() || !is_consent(answer.trim(), name) {
        return Err(Failure::failed("aborted; nothing was changed", ""));
    }
    accepted.extend(risk::keys(risks));
    Ok(true)
}

fn is_consent(answer: &str, name_to_type: Option<&str>) -> bool {
    match name_to_type {
        Some(name) => answer == name,
        None => matches!(answer.to_ascii_lowercase().as_str(), "y" | "yes"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use proto::admin::{SetGateRequest, SetGrantRequest};
    use proto::rpc::{Call, Tunnel, UNKNOWN_METHOD};
    use tonic::Status;

    use super::*;
    use crate::client::Client;

    /// Makes every change, and answers `RunChange` with an error.
    #[derive(Debug)]
    struct OlderNode(Status, Mutex<Vec<&'static str>>);

    impl Tunnel for OlderNode {
        fn unary(self: Arc<Self>, method: &'static str, _: Bytes) -> Call<Bytes> {
            self.1.lock().unwrap().push(method);
            Box::pin(async move { if method == "RunChange" { Err(self.0.clone()) } else { Ok(Bytes::new()) } })
        }

        fn streaming(self: Arc<Self>, method: &'static str, _: Bytes) -> Call<tonic::body::Body> {
            unreachable!("{method}")
        }
    }

    #[tokio::test]
    async fn older_node_gets_only_the_changes_that_cannot_have_a_risk() {
        for refusal in [Status::unimplemented("unknown method"), Status::not_found(UNKNOWN_METHOD)] {
            let node = Arc::new(OlderNode(refusal, Mutex::default()));
            let client = Client::through(node.clone()).with_accepted_risks(Some(Vec::new()));
            for grantee in ["ada", "*", "net:10.0.0.0/8"] {
                client.set_grant(SetGrantRequest { grantee: grantee.to_owned(), ..Default::default() }).await.unwrap();
            }
            client.set_gate(SetGateRequest::default()).await.unwrap();
            assert_eq!(*node.1.lock().unwrap(), ["SetGrant", "RunChange", "RunChange", "RunChange"]);
            let plan = client.change().unwrap();
            assert!(plan.needs_consent && !reported(&plan.risks, plan.classified).is_empty());
        }
    }

    #[test]
    fn only_a_yes_or_the_exact_name_is_consent() {
        assert!(is_consent("Y", None) && is_consent("yes", None) && is_consent("team", Some("team")));
        assert!(!is_consent("", None) && !is_consent("no", None) && !is_consent("yes", Some("team")));
    }
}
