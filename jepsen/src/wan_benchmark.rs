//! `jepsen links` measures real clients and default regions over a network that delays, queues and drops packets.
//!
//! ```text
//! throughput, chain, sharing, latency, remotes, checks   the sections
//! clients, reference                                     images and real clients; plain TCP and Distribution
//! plot, chart                                            the plots of the README; a line chart as SVG
//! ```

mod chain;
mod chart;
mod checks;
mod clients;
mod latency;
mod plot;
mod reference;
mod remotes;
mod sharing;
mod throughput;

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::regions::Path;
use crate::testbed::Host;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Section {
    /// A push, a cold pull and a backfill on each link, beside iperf3 and Distribution
    Throughput,
    /// Small images, and the first byte of a cold pull
    Latency,
    /// A small push beside a large one, and a region with a bandwidth limit
    Sharing,
    /// One image to between three and twelve regions
    #[value(alias = "twelve")]
    Chain,
    /// One image from each of six regions, with the distances between real cloud regions
    World,
    /// The traffic of an idle cluster
    Idle,
    /// An edge site and a pull-through cache
    Remotes,
    /// `docker push`, and `docker pull` in another region, on each link
    Docker,
    /// The same with two regions and a witness, four regions, and five, while one may be dead
    Layouts,
    /// Pushes by crane, skopeo, Docker and containerd at 1 Mbit/s
    Slow,
    /// Checks that a layer arrives with and without BBR, and that nodes select it as configured
    Check,
}

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// Default: all sections
    #[arg(value_name = "SECTION")]
    sections: Vec<Section>,
    /// The directory of the programs to measure, such as target/dist
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) programs: Option<PathBuf>,
    /// A link for the sections that compare several. Repeatable
    #[arg(long = "link", value_name = "MBIT,RTT_MS,LOSS_PERCENT")]
    #[arg(default_values = ["500,150,0", "500,150,0.01", "500,150,0.1", "100,200,1"])]
    paths: Vec<Path>,
    /// How long iperf3 runs. Each layer has as many bytes as it moved
    #[arg(long, value_name = "N", default_value_t = 12)]
    seconds: u64,
    /// The largest cluster of the section `chain`, from 3 to 12
    #[arg(long, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u8).range(3..=12))]
    regions_max: u8,
    /// Draw the section `throughput` as SVG, for the links that differ from the first one only in their loss
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
    /// Draw the section `chain` as SVG, beside copies into one Distribution registry for each region
    #[arg(long, value_name = "FILE")]
    plot_regions: Option<PathBuf>,
}

fn write_plot(file: &std::path::Path, svg: &str) -> Result<(), String> {
    std::fs::write(file, svg).map_err(|error| format!("cannot write {}: {error}", file.display()))
}

pub(crate) async fn measure(host: &Host, options: &Options) -> Result<(), String> {
    let Options { sections, paths, seconds, .. } = options;
    let sections: &[Section] = if sections.is_empty() { Section::value_variants() } else { sections };
    if options.plot.is_some() && !sections.contains(&Section::Throughput) {
        return Err("--plot draws the section `throughput`, which is not selected; add it to the command".to_owned());
    }
    if options.plot_regions.is_some() && !sections.contains(&Section::Chain) {
        return Err("--plot-regions draws the section `chain`, which is not selected; add it to the command".to_owned());
    }
    for section in sections {
        match section {
            Section::Throughput => {
                let speeds = throughput::measure(host, paths, *seconds).await?;
                if let Some(file) = &options.plot {
                    write_plot(file, &plot::packet_loss(&speeds)?)?;
                }
            }
            Section::Latency => latency::measure(host).await?,
            Section::Sharing => sharing::measure(host).await?,
            Section::Chain => {
                let seconds = chain::measure(host, options.regions_max.into()).await?;
                if let Some(file) = &options.plot_regions {
                    write_plot(file, &plot::regions(&chain::compare_with_distribution(host, seconds).await?)?)?;
                }
            }
            Section::World => chain::around_the_world(host).await?,
            Section::Idle => sharing::idle_traffic(host).await?,
            Section::Remotes => remotes::measure(host, paths).await?,
            Section::Docker => checks::docker(host, paths).await?,
            Section::Layouts => checks::layouts(host).await?,
            Section::Slow => checks::slow_link(host).await?,
            Section::Check => checks::congestion_control(host).await?,
        }
    }
    Ok(())
}
