//! What other programs achieve on the same network.

use serde_json::{Value, json};

use super::clients::Daemon;
use crate::regions::Regions;

/// Mbit/s of plain TCP. The route selects the congestion control, because its choice overrides that of iperf3.
pub(super) async fn iperf(regions: &Regions, connections: u32, control: &str, seconds: u64) -> Result<f64, String> {
    let [sender, receiver] = [0, 1].map(|index| regions.member(index).command_prefix());
    // Port 5201, in the kernel's notation.
    let is_listening = format!("{receiver} grep -q :1451.00000000:0000 /proc/net/tcp");
    let server = Daemon::start(&format!("{receiver} iperf3 -4 --server"), "", &is_listening).await?;
    regions.member(0).set_tcp_defaults(control)?;
    let address = regions.member(1).peer.ip();
    let output = server.run(&format!("{sender} iperf3 --json -c {address} -P {connections} -t {seconds}")).await?;
    regions.member(0).set_tcp_defaults("cubic")?;
    let report: Value = serde_json::from_str(&output).unwrap_or_default();
    let bits = report["end"]["sum_received"]["bits_per_second"].as_f64();
    Ok(bits.ok_or_else(|| format!("iperf3 failed: {}", report["error"]))? / 1e6)
}

/// Starts Distribution on a host, and returns its address on the simulated network.
pub(super) async fn distribution(regions: &Regions, index: usize) -> Result<(Daemon, String), String> {
    let host = regions.member(index).command_prefix();
    let address = format!("{}:5001", regions.member(index).peer.ip());
    let storage = json!({ "filesystem": { "rootdirectory": "$DIR" } });
    let config = json!({ "version": "0.1", "storage": storage, "http": { "addr": address } }).to_string();
    let line = format!("{host} env OTEL_TRACES_EXPORTER=none registry serve config");
    Ok((Daemon::start(&line, &config, &format!("{host} crane catalog --insecure {address}")).await?, address))
}
