//! Reproduces the tables of docs/benchmarks.md.
//!
//! ```text
//! wide_area, one_region, console  the sections
//! features                        the section on every feature through each interface
//! members                         the section on regions with several members
//! cache                           the section on the pull-through cache
//! import, edge                    the sections on imports and on edge sites
//! gates                           the section on signature and pull gates
//! rollout                         the section on thousands of clients at once
//! scan_find                       the section on searches by advisory and package
//! large_blobs                     the section on layers of gigabytes
//! unreliable_bucket               the section on a bucket that throttles and loses requests
//! backups                         the section on scheduled backups
//! large_registry                  the section on the size of a registry
//! servers                         Longshore and the servers that it is compared with
//! load                            load from `cluster-cli bench`
//! tools                           builds, finds and runs programs
//! options, report                 the command line; statistics and Markdown
//! ```

mod backups;
mod cache;
mod console;
mod edge;
mod features;
mod gates;
mod import;
mod large_blobs;
mod large_registry;
mod load;
mod members;
mod one_region;
mod options;
mod report;
mod rollout;
mod scan_find;
mod servers;
mod tools;
mod unreliable_bucket;
mod wide_area;

use std::path::Path;
use std::process::ExitCode;

use clap::Parser as _;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use crate::options::{Options, Section};
use crate::servers::Security;

/// The benchmarks run on the main thread, so their file operations do not delay the proxies on the worker threads.
#[tokio::main]
async fn main() -> ExitCode {
    let options = Options::parse();
    let [mut interrupt, mut terminate] = [SignalKind::interrupt(), SignalKind::terminate()]
        .map(|kind| signal(kind).expect("a signal handler can be installed"));
    // Dropping the run stops its servers and deletes their files.
    let result = tokio::select! {
        biased;
        _ = interrupt.recv() => Err("interrupted".to_owned()),
        _ = terminate.recv() => Err("terminated".to_owned()),
        result = run(&options) => result,
    };
    result.inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

async fn run(options: &Options) -> Result<(), String> {
    // Report an unusable TMPDIR before the long build.
    tools::scratch_directory()?;
    let programs = match &options.programs {
        Some(directory) => directory.clone(),
        None => tools::build_longshore().await?,
    };
    tests::binaries::use_programs_in(&programs);
    print_setup(options, &programs).await?;
    let has = |section| options.sections.contains(&section);
    let mut tables = vec![(Section::Tls, Security::Tls), (Section::Plain, Security::Plain)];
    tables.retain(|(section, _)| has(Section::OneRegion) || has(*section));
    let registries = if tables.is_empty() { Vec::new() } else { one_region::registries(options).await };
    let subjects = if has(Section::Rollout) { Some(rollout::subjects(options).await?) } else { None };
    let import_tools = if has(Section::Import) { import::tools(options).await } else { None };
    let cache_tools = if has(Section::Cache) { cache::tools(options).await } else { None };
    let blob_tools = if has(Section::LargeBlobs) { Some(large_blobs::tools(options).await) } else { None };
    let member_storages = if has(Section::Members) { members::storages() } else { Vec::new() };
    // This section is first, because the files that the others delete would slow its pushes.
    let scratch = tools::scratch_directory()?;
    for (_, security) in tables {
        one_region::compare(options, &registries, security, scratch.path()).await?;
    }
    drop(scratch);
    if has(Section::WideArea) {
        wide_area::measure(options).await?;
    }
    members::measure(options, &member_storages).await?;
    if has(Section::Members) || has(Section::Readiness) {
        members::readiness::measure(options).await?;
    }
    if let Some(tools) = cache_tools {
        cache::measure(options, &tools).await?;
    }
    if let Some(tools) = import_tools {
        import::measure(options, &tools).await?;
    }
    if let Some(tools) = blob_tools {
        large_blobs::measure(options, &tools).await?;
    }
    if has(Section::UnreliableBucket) {
        unreliable_bucket::measure(options).await?;
    }
    if has(Section::Backups) {
        backups::measure(options).await?;
    }
    if has(Section::Edge) {
        edge::measure(options).await?;
    }
    if has(Section::Features) {
        features::measure(options).await?;
    }
    if has(Section::Gates) {
        gates::measure(options).await?;
    }
    if has(Section::ScanFind) {
        scan_find::measure(options).await?;
    }
    if has(Section::LargeRegistry) {
        large_registry::measure(options).await?;
    }
    if has(Section::Console) {
        console::measure(options).await?;
    }
    if has(Section::PullLog) {
        console::measure_pull_log(options).await?;
    }
    if let Some(subjects) = subjects {
        rollout::measure(options, &subjects).await?;
    }
    Ok(())
}

async fn print_setup(options: &Options, programs: &Path) -> Result<(), String> {
    println!("## Setup\n\n- {}\n- {}", describe_machine(), node_version(programs).await?);
    if let Some(baseline) = &options.baseline {
        println!("- Baseline: {}", node_version(baseline).await?);
    }
    if options.quick {
        println!("- **Quick run:** the samples are too small to rely on");
    }
    Ok(())
}

async fn node_version(directory: &Path) -> Result<String, String> {
    let mut node = Command::new(directory.join("longshore-node"));
    let (version, _) = tools::run(node.arg("--version"), tools::COMMAND_TIMEOUT).await?;
    Ok(version.replace('\n', "; "))
}

fn describe_machine() -> String {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let (processors, load) = (read("/proc/cpuinfo"), read("/proc/loadavg"));
    let model = processors.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or(std::env::consts::ARCH, |(_, model)| model);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    format!("{cores} cores ({model}), load average {} at the start", load.split(' ').next().unwrap_or_default())
}
