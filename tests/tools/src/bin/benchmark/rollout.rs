//! A fleet that pulls one image, and jobs that each push one, against a new server in each situation.
//!
//! Each layer has its own connection and its own rate. The sockets have small buffers and Ethernet's segment size, so
//! the server notices that its clients are slow. The rates add up to more than two cores can deliver, so the duration
//! also reflects CPU time. With TLS, the load generator saturates a core, so it can check its deadlines late.
//!
//! The clients share the kernel's TCP memory with the node. Above the pressure threshold of `net.ipv4.tcp_mem`, the
//! kernel drops packets that arrive at full sockets. On slow cores, handshakes are already close to the clients' time
//! limit, so a retransmission can fail a few pulls. Small receive buffers in the clients avoid that.

mod probes;
mod table;

use std::path::Path;
use std::sync::LazyLock;

use tests::cluster::{self, HttpTransport};
use tests::registry::Registry;
use tests::rollout::{
    Fleet, Origin, PULLED_REPOSITORY, PUSHED_REPOSITORY, Pace, Release, Rollout, SecondTenant, Testbed, clients_max,
};
use tokio::runtime::Runtime;

use self::probes::{NodeProbe, Observation};
use self::table::Table;
use crate::load::default_cluster;
use crate::options::{Options, Situation};
use crate::servers::{Product, Server};
use crate::tools::{self, announce};

/// The clients have a runtime of their own. In its queue, the probes would measure the generator and not the server.
static GENERATOR: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("threads can be started"));

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Pull,
    Push,
}

/// What the clients of one row do.
#[derive(Clone)]
struct Load {
    direction: Direction,
    clients: usize,
    layer_bytes: u64,
    pace: Pace,
    release: Release,
}

impl Load {
    fn start(&self, fleet: Fleet) -> Rollout {
        let _context = GENERATOR.enter();
        let fleet = Fleet { pace: self.pace, ..fleet };
        match self.direction {
            Direction::Pull => Rollout::pull(fleet, &self.release),
            Direction::Push => Rollout::push(fleet, PUSHED_REPOSITORY, self.layer_bytes),
        }
    }
}

/// The server of one situation.
pub(crate) enum Subject {
    Longshore { origin: Origin, transport: HttpTransport },
    Burst,
    Distribution(Product),
}

/// The situations that this machine can run, with their names.
pub(crate) async fn subjects(options: &Options) -> Result<Vec<(&'static str, Subject)>, String> {
    let wanted = options.machines().max(options.jobs());
    let possible = clients_max();
    if wanted > possible {
        return Err(format!(
            "the limit on open files or the range of local ports allows {possible} clients, not {wanted}; \
             raise it, or lower --machines and --jobs"
        ));
    }
    let longshore = |origin, transport| Some(Subject::Longshore { origin, transport });
    let mut subjects = Vec::new();
    for situation in &options.situations {
        let (name, subject) = match situation {
            Situation::Plain => ("Plain HTTP", longshore(Origin::Disk, HttpTransport::Plain)),
            Situation::Tls => ("TLS and login", longshore(Origin::Disk, HttpTransport::Https)),
            Situation::Http2 => ("HTTP/2 and login", longshore(Origin::Disk, HttpTransport::Http2)),
            Situation::Bucket => {
                let minio = announce("The rollout's bucket, MinIO", tools::minio());
                ("Bucket", minio.and(longshore(Origin::Bucket, HttpTransport::Https)))
            }
            Situation::Region => ("Three regions", longshore(Origin::OtherRegion, HttpTransport::Https)),
            Situation::Burst => ("Three regions, 1 MiB layers, default buffers", Some(Subject::Burst)),
            Situation::Cache => ("Cold cache", longshore(Origin::Upstream, HttpTransport::Https)),
            Situation::Distribution => {
                let program = announce("The rollout's peer, Distribution", tools::DISTRIBUTION.install(options).await);
                ("Distribution, plain HTTP", program.map(Product::Distribution).map(Subject::Distribution))
            }
        };
        subjects.extend(subject.map(|subject| (name, subject)));
    }
    Ok(subjects)
}

/// Fails after the last row if a client of Longshore failed.
pub(crate) async fn measure(options: &Options, subjects: &[(&'static str, Subject)]) -> Result<(), String> {
    let layer_bytes = options.layer_bytes();
    let release = Release::new(PULLED_REPOSITORY, 1, layer_bytes);
    let loads =
        [(Direction::Pull, options.machines()), (Direction::Push, options.jobs())].map(|(direction, clients)| Load {
            direction,
            clients,
            layer_bytes,
            pace: Pace::Throttled,
            release: release.clone(),
        });
    let mut table = Table::start(layer_bytes);
    let mut failed_clients = 0;
    for (name, subject) in subjects {
        for load in loads.iter().filter(|load| load.clients > 0) {
            let observation = match subject {
                Subject::Longshore { origin: Origin::Upstream, .. } if load.direction == Direction::Push => continue,
                Subject::Longshore { origin, transport } => {
                    let observation = load_longshore(*origin, *transport, load).await?;
                    failed_clients += observation.outcome.failures.clients();
                    observation
                }
                Subject::Burst if load.direction == Direction::Pull => continue,
                Subject::Burst => {
                    let load = Load { pace: Pace::Burst, layer_bytes: 1 << 20, ..load.clone() };
                    let observation = load_longshore(Origin::OtherRegion, HttpTransport::Https, &load).await?;
                    failed_clients += observation.outcome.failures.clients();
                    observation
                }
                Subject::Distribution(product) => {
                    let scratch = tools::scratch_directory()?;
                    load_distribution(product, &scratch.path().join("distribution"), load).await?
                }
            };
            table.print_row(name, load, &observation);
        }
    }
    table.print_failures();
    if failed_clients > 0 {
        Err(format!("{failed_clients} clients of Longshore failed in the rollout"))
    } else {
        Ok(())
    }
}

async fn load_longshore(origin: Origin, transport: HttpTransport, load: &Load) -> Result<Observation, String> {
    let options = cluster::Options { transport, login: transport != HttpTransport::Plain, ..default_cluster() };
    let testbed = Testbed::start(origin, options).await.ok_or("MinIO is no longer installed")?;
    let tenant = testbed.second_tenant().await?;
    if load.direction == Direction::Pull {
        testbed.publish(&load.release).await?;
    }
    let node = NodeProbe::prepare(testbed.region()).await?;
    let before = testbed.origin_traffic(&load.release).await?;
    let start = || load.start(testbed.fleet(load.clients));
    let observation = probes::observe(start, testbed.region().process().id(), &tenant, Some(node)).await;
    // A node that has crashed has no metrics, but its row matters most.
    let traffic = testbed.origin_traffic(&load.release).await.unwrap_or(before).since(before);
    Ok(Observation { traffic, ..observation })
}

async fn load_distribution(product: &Product, directory: &Path, load: &Load) -> Result<Observation, String> {
    let server = Server::start(product, directory).await;
    let server = server.map_err(|error| format!("cannot start Distribution: {error}"))?;
    let fleet = Fleet::new(server.address(), load.clients);
    let registry = Registry::at(server.address().to_string());
    let tenant = SecondTenant::set_up(fleet.clone(), &registry).await?;
    if load.direction == Direction::Pull {
        load.release.push_to(&registry).await.map_err(|error| format!("cannot push to Distribution: {error:?}"))?;
    }
    Ok(probes::observe(|| load.start(fleet), server.target().pids[0], &tenant, None).await)
}
