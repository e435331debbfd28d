//! Checks DNS failover during a fault. Each region is mapped to its own client subnet.

use std::net::IpAddr;
use std::time::Duration;

use tests::operator::Operator;
use tests::resolver;

use super::{FaultContext, InjectionResult};
use crate::fault::FaultSpec;
use crate::invariant::Invariant;
use crate::journal::{Injection, RecoveryKind};
use crate::testbed::{Region, Testbed, WAIT_TIMEOUT};
use crate::tool;

const RECOVERY_NAME: &str = "DNS failover";
const NAME: &str = "registry.example.com";
/// A node needs a few seconds to detect a failed disk, and its peers need three failed health probes.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(25);
/// The victim must stay out of DNS answers until this time has passed.
const FAULT_DURATION: Duration = Duration::from_secs(30);

fn client_subnet(region: usize) -> IpAddr {
    IpAddr::from([10, 100, u8::try_from(region).expect("the region index fits in u8"), 0])
}

/// Configures the registry's DNS name and maps a client subnet to each region.
pub(crate) async fn configure_dns(testbed: &Testbed) -> Result<(), String> {
    let operator = Operator(testbed.regions[0].endpoint());
    operator.try_run(&format!("dns set {NAME}")).await?;
    for (number, region) in testbed.regions.iter().enumerate() {
        operator.try_run(&format!("dns map {} {}/24", region.name, client_subnet(number))).await?;
    }
    tool::until(WAIT_TIMEOUT, || check_all_included(testbed)).await
}

/// True if `server` directs the clients of `region` to that region. An empty DNS answer is an error.
async fn resolves_to(testbed: &Testbed, server: &Region, region: usize) -> Result<bool, String> {
    let response =
        resolver::query_udp(server.name_server(), NAME, resolver::RecordType::A, Some(client_subnet(region))).await?;
    if response.records.is_empty() {
        return Err(format!("{} returned no address: {response:?}", server.name));
    }
    Ok(response.records.contains(&testbed.regions[region].peer.ip().to_string()))
}

async fn check_all_included(testbed: &Testbed) -> Result<(), String> {
    for server in &testbed.regions {
        for (number, region) in testbed.regions.iter().enumerate() {
            if !resolves_to(testbed, server, number).await? {
                return Err(format!("the DNS answer of {} omits {}", server.name, region.name));
            }
        }
    }
    Ok(())
}

/// Succeeds if no other region's name server returns the victim.
async fn check_excluded(testbed: &Testbed, victim: usize) -> Result<(), String> {
    for server in testbed.regions.iter().filter(|server| server.name != testbed.regions[victim].name) {
        if resolves_to(testbed, server, victim).await? {
            return Err(format!("{} still returns the faulty region", server.name));
        }
    }
    Ok(())
}

async fn await_stable_exclusion(testbed: &Testbed, victim: usize) -> Result<(), String> {
    let begin = testbed.recorder.clock().now();
    let excluded = tool::until(FAILOVER_TIMEOUT, || check_excluded(testbed, victim)).await;
    testbed.recorder.record_recovery(RecoveryKind::DnsFailover, RECOVERY_NAME, begin, excluded.is_ok());
    excluded?;
    let is_back = async || check_excluded(testbed, victim).await.err().ok_or_else(String::new);
    let remaining = FAULT_DURATION.saturating_sub(Duration::from_nanos(testbed.recorder.clock().now() - begin));
    tool::until(remaining, is_back)
        .await
        .map_or(Ok(()), |reason| Err(format!("the region reappeared in DNS during the fault: {reason}")))
}

/// Injects a fault that blocks pushes to one region. The region must leave the DNS answers, and return after healing.
pub(super) async fn inject_and_check(context: &FaultContext<'_>, kind: FaultSpec) -> InjectionResult {
    let (testbed, victim) = (context.testbed, *context.victims.first().ok_or("the fault has no victim")?);
    let long = FaultContext { victims: vec![victim], length: FAULT_DURATION, ..*context };
    let (result, excluded) = tokio::join!(Box::pin(long.inject(kind)), await_stable_exclusion(testbed, victim));
    let (injection, name) = (result?, testbed.regions[victim].name);
    if let (Injection::Done, Err(reason)) = (&injection, excluded) {
        testbed.recorder.record_violation(Invariant::DnsFailover, name, format!("{}: {reason}", kind.name()));
    }
    if let Err(reason) = tool::until(WAIT_TIMEOUT, || check_all_included(testbed)).await {
        testbed.recorder.record_violation(Invariant::DnsFailover, name, format!("after healing: {reason}"));
    }
    Ok(injection)
}
