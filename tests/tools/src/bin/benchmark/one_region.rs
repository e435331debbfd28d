//! Compares servers on one machine: throughput, ratios, and CPU time per operation.
//!
//! Each round has new stores. The servers alternate for each operation, and ratios are computed within a round.
//! Absolute figures vary by a factor of two on shared cores, so run a control with the same build as `--baseline`
//! before you compare two builds. CPU time is the user and system time of the server's processes during the timed
//! requests. It excludes the kernel's background writeback.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader};
use std::path::Path;

use tests::cluster;

use crate::load::{self, Sample, default_cluster};
use crate::options::Options;
use crate::report::{median, number, print_header, summary};
use crate::servers::{Product, Security, Server};
use crate::tools::{self, announce};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

/// As much as docs/benchmarks.md asks to leave free.
const FILL_BYTES: u64 = 3 << 30;

/// The arguments of `cluster-cli bench`, and a table row for each of its results. The time limit ends most cases, and
/// the counts of the pushes bound the disk space.
const CASES: &[(&str, &[(&str, Access)])] = &[
    ("push --size 1MiB --count 600 --connections 4", &[("Push of 1 MiB, 4 clients, new store", Access::Write)]),
    ("push --size 64MiB --count 10 --connections 1", &[("Push of 64 MiB", Access::Write)]),
    ("push --size 4KiB --count 20000 --connections 8", &[("Push of 4 KiB, 8 clients", Access::Write)]),
    (
        "manifests --count 20000 --gets 10000000 --connections 8",
        &[("Manifest PUT, 8 clients", Access::Write), ("Tag GET, 8 clients", Access::Read)],
    ),
    ("pull --head --size 4KiB --count 10000000 --connections 8", &[("Blob HEAD, 8 clients", Access::Read)]),
    ("pull --size 1MiB --count 10000000 --connections 4", &[("Pull of 1 MiB, 4 clients", Access::Read)]),
    ("pull --size 8MiB --distinct 8 --count 10000000 --connections 16", &[("Pull of 8 MiB, 16 clients", Access::Read)]),
    // Together, these blobs have four times the size of the node's memory cache. The cases above fit into it.
    ("pull --size 64MiB --distinct 8 --count 10000000 --connections 4", &[("Pull of 64 MiB, 4 clients", Access::Read)]),
];

/// A column of the tables.
struct Contender<'a> {
    name: &'static str,
    product: &'a Product,
    /// One sample per round, by row.
    samples: BTreeMap<&'static str, Vec<Sample>>,
}

impl Contender<'_> {
    /// nginx verifies nothing that it stores, so only its reads are comparable. zot's `commit` affects only writes.
    fn supports(&self, access: Access) -> bool {
        match self.product {
            Product::Nginx(_) => access == Access::Read,
            Product::ZotWithCommit(_) => access == Access::Write,
            _ => true,
        }
    }
}

/// Longshore, and every other server that is available, with their names.
pub(crate) async fn registries(options: &Options) -> Vec<(&'static str, Product)> {
    let baseline = options.baseline.as_ref().map(|directory| {
        let first_binary = Some(directory.join("longshore-node"));
        Product::Longshore(cluster::Options { first_binary, ..default_cluster() })
    });
    let distribution = announce("Distribution", tools::DISTRIBUTION.install(options).await);
    let zot = announce("zot", tools::find("zot").await);
    let products = [
        ("Longshore", Some(Product::Longshore(default_cluster()))),
        ("Baseline", baseline),
        ("Distribution", distribution.map(Product::Distribution)),
        ("zot", zot.clone().map(Product::Zot)),
        ("zot with `commit`", zot.map(Product::ZotWithCommit)),
        ("nginx", announce("nginx", tools::find("nginx").await).map(Product::Nginx)),
    ];
    products.into_iter().filter_map(|(name, product)| Some((name, product?))).collect()
}

/// Compares the first registry with each of the others. Their files stay in `scratch`.
pub(crate) async fn compare(
    options: &Options,
    registries: &[(&'static str, Product)],
    security: Security,
    scratch: &Path,
) -> Result<(), String> {
    let mut contenders: Vec<Contender> =
        registries.iter().map(|(name, product)| Contender { name, product, samples: BTreeMap::new() }).collect();
    for round in 0..options.rounds() {
        run_round(options, &mut contenders, security, round, scratch).await?;
    }
    if security == Security::Tls {
        println!("\n## One region, with TLS and login\n");
        for (name, product) in registries {
            println!("- {name}: TLS 1.3, and {}", product.login());
        }
    } else {
        println!("\n## One region, with plain HTTP");
    }
    println!("\nOperations per second. A ratio is the first column's throughput divided by the other's.");
    print_table(&contenders, |samples, reference| {
        let rate = number(median(samples.iter().map(|sample| sample.per_second)));
        let Some(reference) = reference else { return rate };
        let ratios: Vec<f64> = reference.iter().zip(samples).map(|(a, b)| a.per_second / b.per_second).collect();
        format!("{rate}; {}", summary(&ratios, "×"))
    });
    println!("\nThe server's CPU time per operation, in milliseconds:");
    print_table(&contenders, |samples, _| number(median(samples.iter().map(|sample| sample.server_cpu_ms))));
    Ok(())
}

async fn run_round(
    options: &Options,
    contenders: &mut [Contender<'_>],
    security: Security,
    round: usize,
    scratch: &Path,
) -> Result<(), String> {
    let mut running = Vec::new();
    for (index, contender) in contenders.iter_mut().enumerate() {
        let directory = scratch.join(format!("{security:?}-{round}-{index}"));
        let server = Server::start_with(contender.product, security, &directory).await;
        let server = server.and_then(|server| server.sync().map(|()| server));
        let server = server.map_err(|error| format!("cannot start {}: {error}", contender.name))?;
        running.push((contender, server, directory));
    }
    reorder(&mut running, round);
    for (arguments, rows) in CASES {
        for (contender, server, _) in &mut running {
            if !rows.iter().any(|(_, access)| contender.supports(*access)) {
                continue;
            }
            let name = contender.name;
            if arguments.starts_with("push") && arguments.contains("MiB") {
                fill_page_cache(scratch).map_err(|error| format!("cannot fill the page cache: {error}"))?;
            }
            let samples = load::run(options, &server.target(), arguments).await;
            let samples = samples.map_err(|error| format!("{name} failed in `bench {arguments}`: {error}"))?;
            for ((row, access), sample) in rows.iter().zip(samples) {
                if contender.supports(*access) {
                    eprintln!("round {}: {row}: {name}: {}/s", round + 1, number(sample.per_second));
                    contender.samples.entry(row).or_default().push(sample);
                }
            }
            server.sync().map_err(|error| format!("cannot sync the files of {name}: {error}"))?;
        }
    }
    running.into_iter().try_for_each(|(contender, server, directory)| {
        server.stop(&directory).map_err(|error| format!("cannot free the files of {}: {error}", contender.name))
    })
}

/// Every second round reverses the one before, so that no server is always the first, or always follows the same one.
fn reorder<T>(servers: &mut [T], round: usize) {
    servers.rotate_left(round / 2 % servers.len());
    if round % 2 == 1 {
        servers.reverse();
    }
}

/// A hypervisor takes free pages back, and their next use can cost more than the push that needs them. Reading a sparse
/// file uses up the free pages of a small machine, so that the push recycles the page cache, as on a busy server.
fn fill_page_cache(scratch: &Path) -> io::Result<()> {
    let file = File::options().read(true).write(true).create(true).truncate(false).open(scratch.join("sparse"))?;
    file.set_len(FILL_BYTES)?;
    io::copy(&mut BufReader::with_capacity(1 << 20, file), &mut io::sink()).map(drop)
}

/// `cell` gets a contender's samples and, from the second column on, those of the first contender.
fn print_table(contenders: &[Contender], cell: impl Fn(&[Sample], Option<&[Sample]>) -> String) {
    let names = contenders.iter().map(|contender| contender.name);
    print_header(&std::iter::once("Operation").chain(names).collect::<Vec<_>>());
    for (row, _) in CASES.iter().flat_map(|(_, rows)| *rows) {
        let cells = contenders.iter().enumerate().map(|(column, contender)| {
            let reference = (column > 0).then(|| contenders[0].samples[row].as_slice());
            contender.samples.get(row).map_or("–".to_owned(), |samples| cell(samples, reference))
        });
        println!("| {row} | {} |", cells.collect::<Vec<_>>().join(" | "));
    }
}

#[cfg(test)]
mod unit_tests {
    use super::reorder;

    #[test]
    fn first_two_rounds_start_with_different_servers() {
        for count in 2..=6 {
            let first = |round| {
                let mut servers = Vec::from_iter(0..count);
                reorder(&mut servers, round);
                servers[0]
            };
            assert_ne!(first(0), first(1), "{count} servers");
        }
    }
}
