//! The sections that must succeed on a machine of any speed.

use tests::operator::Operator;

use super::clients::{Docker, Image};
use crate::regions::{MIB, Path, Regions, time};
use crate::testbed::{Host, WAIT_TIMEOUT};
use crate::tool;

pub(super) async fn docker(host: &Host, paths: &[Path]) -> Result<(), String> {
    let docker = Docker::start().await?;
    println!("| Link | `docker push` of 64 MiB | `docker pull` in another region |\n| --- | --: | --: |");
    for path in paths {
        let regions = Regions::start(host, 3, *path).await?;
        let push = docker.push(&regions.reference(0, "app"), 64 * MIB).await?;
        let pull = time(docker.run(&format!("pull {}", regions.reference(2, "app")))).await?;
        println!("| {path} | {push:.1?} | {pull:.1?} |");
    }
    Ok(())
}

pub(super) async fn layouts(host: &Host) -> Result<(), String> {
    let docker = Docker::start().await?;
    let path = Path::new(100, 100, 0.0);
    println!("| Layout, with uplinks of {path} | `docker push` of 64 MiB | `docker pull` in the last region |");
    println!("| --- | --: | --: |");
    let layouts = [("Two regions and a witness, one region dead", 3), ("Four regions", 4), ("Five, one dead", 5)];
    for (name, count) in layouts {
        let regions = Regions::create(host, count, path)?;
        let regions = if count == 3 { regions.with_witness() } else { regions };
        regions.form_cluster(count).await?;
        regions.testbed.wan.limit_uplink(path.link().rate);
        if count != 4 {
            regions.member(1).node.lock().await.kill();
        }
        let push = docker.push(&regions.reference(0, "app"), 64 * MIB).await?;
        let pull = time(docker.run(&format!("pull {}", regions.reference(count - 1, "app")))).await?;
        println!("| {name} | {push:.1?} | {pull:.1?} |");
    }
    Ok(())
}

/// Each layer fits into the socket buffers, and all clients share the links, so their manifests wait for minutes.
pub(super) async fn slow_link(host: &Host) -> Result<(), String> {
    let path = Path::new(1, 200, 0.1);
    let regions = Regions::start(host, 3, path).await?;
    let engine = Docker::start().await?;
    let image = || Image::new(&[4 * MIB, 3 * MIB, MIB]);
    let (crane, skopeo, containerd, docker) = tokio::try_join!(
        async { image()?.crane_push(&regions.reference(0, "crane")).await },
        async { image()?.skopeo_push(&regions.reference(0, "skopeo")).await },
        async { image()?.containerd_push(&regions.reference(0, "containerd")).await },
        async { engine.push(&regions.reference(0, "docker"), 8 * MIB).await },
    )?;
    println!("Four simultaneous pushes of 8 MiB at {path}:");
    println!("crane {crane:.0?}, skopeo {skopeo:.0?}, containerd {containerd:.0?}, Docker {docker:.0?}");
    Ok(())
}

/// The first host may select BBR, the second has turned it off, and the kernel of the third refuses it.
pub(super) async fn congestion_control(host: &Host) -> Result<(), String> {
    let available = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_available_congestion_control").unwrap_or_default();
    let has_bbr = available.split_whitespace().any(|name| name == "bbr");
    let regions = Regions::create(host, 3, Path::new(100, 40, 0.5))?;
    if !has_bbr {
        println!("This kernel has not loaded tcp_bbr, so only CUBIC is checked");
        regions.forbid_bbr()?;
    }
    regions.configure(1, "peer", "bbr = false")?;
    regions.member(2).set_tcp_defaults("lock cubic")?;
    regions.form_cluster(3).await?;
    let refused = ("cubic", "modprobe tcp_bbr");
    let expected = [if has_bbr { ("bbr", "") } else { refused }, ("cubic", "peer.bbr"), refused];
    for (index, (control, advice)) in expected.into_iter().enumerate() {
        let name = regions.member(index).name;
        let image = tests::image::Image::new(index as u64 * 10, &[10 * MIB]);
        regions.registry(index).push_image("app", name, &image).await.map_err(|error| format!("{error:?}"))?;
        for other in 0..3 {
            regions.registry(other).pull_image("app", name, &image).await.map_err(|error| format!("{error:?}"))?;
        }
        let is_reported = || async {
            let report = Operator(regions.member(index).endpoint()).try_run("doctor --json").await?;
            let report: serde_json::Value = serde_json::from_str(&report).unwrap_or_default();
            let is_expected = |row: &serde_json::Value| {
                row["check"] == "throughput"
                    && row["member"] == name
                    && row["message"].to_string().contains(&format!("connections, {control}, "))
                    && row["next"].to_string().contains(advice)
            };
            let is_found = report["checks"].as_array().is_some_and(|rows| rows.iter().any(is_expected));
            if is_found { Ok(()) } else { Err(format!("{name} should report {control} and `{advice}`: {report}")) }
        };
        tool::until(WAIT_TIMEOUT, is_reported).await?;
        println!("{name} sent a layer over several connections with {control}");
    }
    Ok(())
}
