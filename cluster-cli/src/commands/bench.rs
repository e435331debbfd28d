//! The `bench` command: benchmarks any OCI registry over HTTP and compares it with this machine's hash and disk
//! throughput.

pub(crate) mod args;
mod blob_generator;
pub(super) mod http;
mod login;
mod machine;
mod report;
pub(super) mod requests;
mod server_cpu;
pub(super) mod target;
mod workers;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tls::Protocol;

use self::args::{BenchCommand, BlobArgs, CommonArgs, ManifestArgs, PullArgs};
use self::blob_generator::BlobGenerator;
use self::http::Client;
use self::workers::Workload;
use crate::commands::token::new_secret;
use crate::output::{Json, outln, print_json};
use crate::{Failure, Output};

/// Rounds per registry when two registries are compared.
const ROUNDS: u64 = 3;

pub(crate) async fn run(mut bench: BenchCommand) -> Result<(), Failure> {
    configure_targets(match &mut bench {
        BenchCommand::Push(options) => &mut options.common,
        BenchCommand::Pull(options) => &mut options.blobs.common,
        BenchCommand::Manifests(options) => &mut options.common,
    })?;
    match bench {
        BenchCommand::Push(options) => push(options).await,
        BenchCommand::Pull(options) => pull(options).await,
        BenchCommand::Manifests(options) => manifests(options).await,
    }
}

/// Sets each target's token scope and trusted CA certificates.
fn configure_targets(common: &mut CommonArgs) -> Result<(), Failure> {
    for target in common.targets.iter_mut().chain(&mut common.compare_with) {
        target.repository.clone_from(&common.repository);
    }
    if !common.targets.iter().chain(&common.compare_with).any(|target| target.is_https) {
        return Ok(());
    }
    let hint = "pass a PEM CA bundle with --ca-file";
    let client = match &common.ca {
        Some(file) => {
            let pem = std::fs::read(file).map_err(|error| Failure::io("read", file, &error, hint))?;
            tls::Client::trusting(&pem, Protocol::Http1)
                .map_err(|error| Failure::failed(format!("{}: {error}", file.display()), hint))?
        }
        None => tls::Client::system(Protocol::Http1).map_err(|error| Failure::failed(error.to_string(), hint))?,
    };
    let targets = common.targets.iter_mut().chain(&mut common.compare_with);
    targets.for_each(|target| target.tls = target.is_https.then(|| client.clone()));
    Ok(())
}

async fn push(options: BlobArgs) -> Result<(), Failure> {
    let (workload, content, repository) = prepare_blob_workload(&options, "push")?;
    let pushed = run_and_report(&options.common, &workload, move |mut client: Client, number| {
        let (content, repository) = (Arc::clone(&content), Arc::clone(&repository));
        async move { requests::push_blob(&mut client, &repository, &content.blob(number)).await.map(|()| client) }
    });
    let pushed = pushed.await?;
    print_machine_throughput(&options.common, Some(pushed.bytes_per_second))
}

async fn pull(PullArgs { blobs: options, distinct, check, head }: PullArgs) -> Result<(), Failure> {
    let (mut workload, content, repository) = prepare_blob_workload(&options, "pull")?;
    if head {
        (workload.operation, workload.size_bytes) = ("blob heads", 0);
    }
    let distinct = options.count.min(distinct);
    for target in options.common.targets.iter().take(1).chain(&options.common.compare_with) {
        let mut source = Client::new(target.clone());
        for number in 0..distinct {
            requests::push_blob(&mut source, &repository, &content.blob(number)).await?;
        }
    }
    // Warm-up: pull and verify every blob from every registry before timing starts.
    for target in options.common.targets.iter().chain(&options.common.compare_with) {
        let mut client = Client::new(target.clone());
        for number in 0..distinct {
            requests::pull_and_verify_blob(&mut client, &repository, &content.blob(number)).await?;
        }
    }
    let blobs: Arc<[_]> = (0..distinct).map(|number| Arc::new(content.blob(number))).collect();
    let pulled = run_and_report(&options.common, &workload, move |mut client: Client, number| {
        let (blob, repository) = (Arc::clone(&blobs[(number % distinct) as usize]), Arc::clone(&repository));
        async move {
            if head {
                requests::head_blob(&mut client, &repository, &blob).await?;
            } else if check {
                requests::pull_and_verify_blob(&mut client, &repository, &blob).await?;
            } else {
                requests::pull_blob(&mut client, &repository, &blob).await?;
            }
            Ok(client)
        }
    });
    pulled.await?;
    print_machine_throughput(&options.common, None)
}

async fn manifests(ManifestArgs { common, count, gets, connections }: ManifestArgs) -> Result<(), Failure> {
    let repository: Arc<str> = common.repository.as_str().into();
    let run_id = generate_run_id()?;
    let (config, layer) = (Bytes::from_static(b"{}"), Bytes::from(run_id.clone().into_bytes()));
    let mut digests = (String::new(), String::new());
    for target in common.targets.iter().take(1).chain(&common.compare_with) {
        let mut client = Client::new(target.clone());
        digests.0 = requests::push_bytes(&mut client, &repository, config.clone()).await?;
        digests.1 = requests::push_bytes(&mut client, &repository, layer.clone()).await?;
    }
    let make_manifest = {
        let run_id = run_id.clone();
        move |number: u64| build_manifest(&digests.0, &digests.1, run_id.len(), &format!("{run_id}-{number}"))
    };
    let size_bytes = make_manifest(0).len() as u64;
    let mut workload = new_workload(&common, "manifest puts", connections, count, size_bytes);
    let (make_manifest, tag) = (Arc::new(make_manifest), Arc::new(move |number: u64| format!("{run_id}-{number}")));
    let (put_repository, put_tag) = (Arc::clone(&repository), Arc::clone(&tag));
    let puts = run_and_report(&common, &workload, move |mut client: Client, number| {
        let (repository, body, tag) = (Arc::clone(&put_repository), make_manifest(number), put_tag(number));
        async move { requests::put_manifest(&mut client, &repository, &tag, body).await.map(|()| client) }
    });
    // A time limit may have ended the pushes early.
    let count = puts.await?.count;
    (workload.operation, workload.count) = ("tag gets", gets.unwrap_or(count));
    let gets = run_and_report(&common, &workload, move |mut client: Client, number| {
        let (repository, tag) = (Arc::clone(&repository), tag(number % count));
        async move { requests::get_manifest(&mut client, &repository, &tag).await.map(|()| client) }
    });
    gets.await?;
    print_machine_throughput(&common, None)
}

/// Runs a workload and prints the result. With `--compare-with`, also runs it against the baseline registry and
/// prints the ratio. The two alternate in rounds, so that background load on the machine affects both.
async fn run_and_report<J, F>(common: &CommonArgs, workload: &Workload, job: J) -> Result<report::BenchResult, Failure>
where
    J: Fn(Client, u64) -> F + Clone + Send + 'static,
    F: Future<Output = Result<Client, Failure>> + Send + 'static,
{
    let Some(baseline) = &common.compare_with else {
        let result = report::BenchResult::from_rounds(workload, vec![workers::run(workload, job).await?]);
        print_result(&result, common)?;
        return Ok(result);
    };
    let baseline_workload = Workload { targets: vec![baseline.clone()], ..workload.clone() };
    let (mut target_results, mut baseline_results) = (Vec::new(), Vec::new());
    for part in split_into_rounds(workload.count) {
        for (workload, timings) in [(workload, &mut target_results), (&baseline_workload, &mut baseline_results)] {
            let round = Workload { first_job: part.start, count: part.end - part.start, ..workload.clone() };
            timings.push(workers::run(&round, job.clone()).await?);
        }
    }
    let rounds = target_results.len() as u64;
    let target_results = report::BenchResult::from_rounds(workload, target_results);
    let baseline_results = report::BenchResult::from_rounds(&baseline_workload, baseline_results);
    print_result(&target_results, common)?;
    print_result(&baseline_results, common)?;
    // Above 1, the targets are faster than the `--compare-with` baseline.
    let ratio = target_results.per_second / baseline_results.per_second;
    let comparison = Json::default().with("what", workload.operation).with("beside", baseline.url());
    let comparison = comparison.with("rounds", rounds).with("ratio", ratio);
    let text = format!("{}: {ratio:.2} × {}, over {rounds} alternating rounds\n", workload.operation, baseline.url());
    Output { json: common.json }.print(&comparison, |_| text)?;
    Ok(target_results)
}

/// Splits the job numbers `0..count` into rounds of nearly equal size.
fn split_into_rounds(count: u64) -> Vec<Range<u64>> {
    let rounds = ROUNDS.min(count);
    (0..rounds).map(|round| count * round / rounds..count * (round + 1) / rounds).collect()
}

fn build_manifest(config: &str, layer: &str, layer_size: usize, unique: &str) -> Bytes {
    let body = serde_json::json!({
        "schemaVersion": 2,
        "mediaType": requests::MANIFEST_MEDIA_TYPE,
        "config": { "mediaType": "application/vnd.oci.image.config.v1+json", "digest": config, "size": 2 },
        "layers": [{ "mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": layer, "size": layer_size }],
        "annotations": { "bench": unique },
    });
    Bytes::from(body.to_string())
}

fn prepare_blob_workload(
    options: &BlobArgs,
    operation: &'static str,
) -> Result<(Workload, Arc<BlobGenerator>, Arc<str>), Failure> {
    let BlobArgs { common, size, count, connections } = options;
    let workload = new_workload(common, operation, *connections, *count, *size as u64);
    let content = BlobGenerator::new(*size, generate_run_id()?.as_bytes());
    Ok((workload, Arc::new(content), common.repository.as_str().into()))
}

/// Generates a random id that keeps this run's blobs and tags distinct from those of other runs.
fn generate_run_id() -> Result<String, Failure> {
    Ok(domain::digest::encode_hex(&new_secret()?[..8]))
}

fn print_result(report: &report::BenchResult, common: &CommonArgs) -> Result<(), Failure> {
    Output { json: common.json }.print(report, |_| report.to_text() + "\n")
}

/// Measures and prints this machine's throughput. `push_rate` is the push throughput to compare with it, in bytes per
/// second.
fn print_machine_throughput(common: &CommonArgs, push_rate: Option<f64>) -> Result<(), Failure> {
    if common.no_machine {
        return Ok(());
    }
    let machine = machine::measure(&common.directory)?;
    let ratio = push_rate.map(|push_rate| machine.push_ratio(push_rate));
    if common.json {
        let output = serde_json::json!({ "what": "machine", "bytes_per_second": machine, "push_ratio": ratio });
        return print_json(&output);
    }
    outln!("{}", machine.to_text());
    if let Some(ratio) = ratio {
        outln!("push: {ratio:.2} × this machine's limit (the slower of sha256 and write+fsync)");
    }
    Ok(())
}

fn new_workload(
    common: &CommonArgs,
    operation: &'static str,
    connections: u16,
    count: u64,
    size_bytes: u64,
) -> Workload {
    Workload {
        operation,
        targets: common.targets.clone(),
        connections,
        first_job: 0,
        count,
        size_bytes,
        time_limit: common.time_limit.map(Duration::from_millis),
        server_pids: common.server_pid.clone(),
        show_progress: !common.json,
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn rounds_cover_every_job_exactly_once() {
        assert_eq!(split_into_rounds(16), [0..5, 5..10, 10..16]);
        assert_eq!(split_into_rounds(2), [0..1, 1..2]);
        assert_eq!(split_into_rounds(1).len(), 1);
    }
}
