//! Process faults: kills, pauses, restarts, CPU starvation and clock skew.

use tests::process::Process;

use super::{FaultContext, InjectionResult};
use crate::fault::FaultSpec;
use crate::journal::Injection;
use crate::testbed::{Member, Node, Testbed, WAIT_TIMEOUT};
use crate::tool;

const CLOCK_SKEW_S: i64 = 10 * 365 * 24 * 3600;

/// Sends SIGKILL, and restarts the victims when the fault ends.
pub(super) async fn kill(context: &FaultContext<'_>) -> InjectionResult {
    let mut victims = context.lock_victims().await;
    victims.iter_mut().for_each(|(_, node)| node.kill());
    context.wait_duration().await;
    for (member, node) in &mut victims {
        member.start(node)?;
    }
    Ok(Injection::Done)
}

/// Sends SIGSTOP. Connections stay open but get no responses.
pub(super) async fn pause(context: &FaultContext<'_>) -> InjectionResult {
    let victims = context.lock_victims().await;
    let processes = || victims.iter().filter_map(|(_, node)| node.process.as_ref());
    processes().for_each(Process::pause);
    context.wait_duration().await;
    processes().for_each(Process::resume);
    Ok(Injection::Done)
}

/// Restarts the victims gracefully in sequence, splitting the downtime among them.
pub(super) async fn restart(context: &FaultContext<'_>) -> InjectionResult {
    let mut victims = context.lock_victims().await;
    let share = context.length / u32::try_from(victims.len().max(1)).unwrap_or(1);
    for (member, node) in &mut victims {
        stop(context.testbed, member, node).await;
        tokio::time::sleep(share).await;
        member.start(node)?;
    }
    Ok(Injection::Done)
}

/// Restarts all members in sequence, waiting for each to recover.
pub(super) async fn rolling_restart(context: &FaultContext<'_>) -> InjectionResult {
    for member in &context.testbed.members {
        let mut node = member.node.lock().await;
        stop(context.testbed, member, &mut node).await;
        member.start(&mut node)?;
        drop(node);
        context.testbed.await_recovery().await;
    }
    Ok(Injection::Done)
}

pub(super) async fn stop(testbed: &Testbed, member: &Member, node: &mut Node) {
    let Some(mut process) = node.process.take() else { return };
    process.terminate();
    let exited = || std::future::ready(process.exit_status().ok_or_else(|| "still running".to_owned()));
    match tool::until(WAIT_TIMEOUT, exited).await {
        Ok(status) if status.success() => {}
        Ok(status) => testbed
            .recorder
            .record_liveness_violation(member.name, format!("the node exited with {status} after SIGTERM")),
        Err(error) => testbed
            .recorder
            .record_liveness_violation(member.name, format!("the node did not exit after SIGTERM: {error}")),
    }
}

/// Limits the victims to 5% of one CPU.
pub(super) async fn starve_cpu(context: &FaultContext<'_>) -> InjectionResult {
    let victims = context.lock_victims().await;
    for (_, node) in &victims {
        if let Err(reason) = node.cpu_cgroup.set("cpu.cfs_quota_us", "5000") {
            return Ok(context.skip_unsupported(FaultSpec::CpuStarvation, reason));
        }
    }
    context.wait_duration().await;
    for (_, node) in &victims {
        node.cpu_cgroup.set("cpu.cfs_quota_us", "-1")?;
    }
    Ok(Injection::Done)
}

/// Moves the victims' wall clocks forward or back, and then restores them.
pub(super) async fn skew_clock(context: &FaultContext<'_>) -> InjectionResult {
    let ahead_s = if context.seed.is_multiple_of(2) { CLOCK_SKEW_S } else { -CLOCK_SKEW_S };
    for member in context.members() {
        if let Err(reason) = member.set_clock(ahead_s) {
            return Ok(context.skip_unsupported(FaultSpec::ClockSkew, reason));
        }
    }
    context.wait_duration().await;
    context.members().try_for_each(|member| member.set_clock(0))?;
    Ok(Injection::Done)
}
