//! Layer 12: the `longshore-node` server. It has the gRPC and DNS listeners, configuration and telemetry, and wires
//! the lower crates together.
//!
//! Registry semantics live in those crates. This one starts them in order, routes requests to them and shuts them down
//! gracefully.
//!
//! ```text
//! run                              process lifecycle: validate, bind, start, serve, drain, exit
//! commands, systemd                maintenance commands; readiness and watchdog notifications
//! grpc, health                     peer listener and gRPC admin adapter; health and metrics endpoints
//! unattended                       init, join, first account and settings as configured, without an operator
//! node_admin                       admin operations on the server: init, join, reload, DNS, certificate
//! recover                          offline disaster recovery: recover, restore, reset
//! store                            offline commands that test, migrate and format the blob store
//! server                           starts the services and bootstraps the node
//! backup                           starts the scheduled backups; lists, fetches and checks them
//! restore_source                   the backup from which a restored node reads blobs
//! rejoin                           the join commands that offline commands print
//! maintenance_job                  keeps a Job of the Helm chart from running twice
//! installed                        hints and privileges on a machine with the package
//! output                           terminal output of commands
//! cluster_cert                     the cluster-managed TLS certificate and its ACME renewal
//! dns                              the GeoDNS server and its health checks
//! telemetry, handover              logs and metrics; waiting for replication at shutdown
//! service_checks                   probes of disks and other members, for readiness
//! capacity                         default limits from the memory and descriptors of the process
//! fd_limit                         file descriptor budget
//! certificate, seal                the registry's TLS certificate; the key for encryption at rest
//! peer_probe                       asks other nodes whether they have a cluster
//! file_modes                       permissions of stored files
//! arguments                        the command line
//! config, swappable                configuration; values replaced at runtime
//! log_dump, injected_bug           Raft log dump; bug injection for tests
//! ```

pub mod arguments;
mod backup;
mod capacity;
mod certificate;
mod cluster_cert;
mod commands;
pub mod config;
mod dns;
mod fd_limit;
mod file_modes;
pub mod grpc;
mod handover;
pub mod health;
#[cfg(feature = "planted")]
mod injected_bug;
mod installed;
mod log_dump;
mod maintenance_job;
mod node_admin;
mod output;
mod peer_probe;
mod recover;
mod rejoin;
mod restore_source;
pub mod run;
mod seal;
pub mod server;
mod service_checks;
mod store;
pub mod swappable;
mod systemd;
pub mod telemetry;
mod unattended;
