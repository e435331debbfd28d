//! Creating, changing, backing up and recovering a cluster.

mod bootstrap;
mod configuration;
mod disaster_recovery;
mod false_alarms;
mod members;
mod package_purge;
mod readiness;
mod recover_and_restore;
mod remedies;
mod removed_node;
mod repair_guards;
mod rolling_restarts;
mod scheduled_backups;
mod setup;
mod stale_answers;
mod systemd;
mod unattended_bootstrap;
