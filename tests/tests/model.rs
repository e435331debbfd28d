//! Runs a few short seeds of the model-based test in `src/bin/model-test`.
//!
//! A change to the operations or their weights changes what each seed does. Check with `--verbose` that it still fits
//! the name of its test.

use std::process::Command;

use tests::binaries::binaries;

/// The exit code after a command whose outcome stayed unknown. A busy machine can cause that.
const INCONCLUSIVE: i32 = 3;
const ATTEMPTS_MAX: usize = 3;

fn run(seed: u64, steps: u64, features: &str) {
    run_with(&["--seed", &seed.to_string(), "--steps", &steps.to_string(), "--features", features]);
}

fn run_with(arguments: &[&str]) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_model-test"));
    command.args(arguments);
    command.arg("--programs").arg(binaries().node.parent().expect("a program is in a directory"));
    // Skips are reported on standard error.
    command.stderr(std::process::Stdio::inherit());
    for _ in 0..ATTEMPTS_MAX {
        let output = command.output().expect("the program starts");
        println!("{}", String::from_utf8_lossy(&output.stdout));
        if output.status.code() != Some(INCONCLUSIVE) {
            return assert!(output.status.success(), "{command:?} failed");
        }
    }
    panic!("{command:?} never ran to its end");
}

#[test]
#[ignore = "runs by area"]
fn policies_delete_only_what_they_announce() {
    run(1, 20, "trash,retention,protection");
}

#[test]
#[ignore = "runs by area"]
fn deployed_images_stay_and_blocked_ones_are_refused() {
    run(1, 15, "in-use,retention,trash");
}

#[test]
fn promotions_copy_signatures_and_spare_immutable_tags() {
    run(2, 15, "promotions,protection,trash");
}

#[test]
#[ignore = "runs by area"]
fn team_policies_add_to_the_protections_of_operators() {
    run(6, 15, "teams,trash,retention");
}

#[test]
#[ignore = "runs by area"]
fn caches_and_mirrors_harm_neither_registry() {
    run(4, 20, "caches,mirrors,quotas,retention,exports");
}

#[test]
#[ignore = "runs by area"]
fn failing_and_leaving_regions_lose_no_other_replicas() {
    run(3, 12, "placement,faults,membership");
}

#[test]
#[ignore = "runs by area"]
fn distant_regions_replicate_within_their_placements() {
    run(8, 12, "distance,residency,faults,caches,trash");
}

#[test]
#[ignore = "runs by area"]
fn siblings_are_killed_replaced_cordoned_and_removed_without_loss() {
    run(111_198, 6, "siblings,trash");
}

#[test]
#[ignore = "runs by area"]
fn restored_cluster_keeps_its_files() {
    run(740, 10, "placement,restores,hours,mirrors");
}

#[test]
#[ignore = "runs by area"]
fn name_servers_follow_joins_leaves_failures_and_restores() {
    run(3, 14, "dns,placement,membership,faults,restores");
}

#[test]
#[ignore = "runs by area"]
fn generous_rate_limits_change_nothing_and_survive_a_restore() {
    run(5556, 3, "limits,restores");
}

#[test]
#[ignore = "runs by area"]
fn scan_documents_follow_the_trash_and_stay_inside_a_residency() {
    run(8, 8, "scans,trash,residency");
}

#[test]
#[ignore = "runs by area"]
fn reverted_follower_catches_up_with_pushes_and_promotions() {
    run_with(&["--accident", "reverted-follower", "--steps", "0", "--features", "promotions"]);
}

#[test]
#[ignore = "runs by area"]
fn broken_link_takes_no_region_out() {
    run_with(&["--accident", "broken-link", "--steps", "6", "--features", "placement,trash,caches"]);
}

#[test]
#[ignore = "runs by area"]
fn deleted_oversized_and_broken_uploads_stay_within_their_quota() {
    run(9, 4, "uploads,placement");
}

#[test]
#[ignore = "runs by area"]
fn safeguards_and_incidents_touch_only_their_images() {
    run(1, 6, "safeguards,incidents,placement,trash");
}

#[test]
#[ignore = "runs by area"]
fn scheduled_backup_restores_a_repository_and_the_cluster() {
    run(1, 10, "backups,trash");
}

/// Generates a test for each accident, and one that fails if the program has another.
macro_rules! accidents {
    ($($name:ident),* $(,)?) => {
        mod accident {
            $(
                #[test]
                #[ignore = "runs by area"]
                fn $name() {
                    let name = stringify!($name).replace('_', "-");
                    super::run_with(&["--accident", &name, "--steps", "0", "--features", "core"]);
                }
            )*
        }

        #[test]
        fn every_accident_has_a_test() {
            let output = Command::new(env!("CARGO_BIN_EXE_model-test")).args(["--accident", "?"]).output().unwrap();
            let error = String::from_utf8_lossy(&output.stderr).replace([' ', '\n'], "").replace('-', "_");
            assert!(error.contains(&format!(":{}]", [$(stringify!($name)),*].join(","))), "{error}");
        }
    };
}

accidents! {
    reverted_data,
    reverted_blobs,
    reverted_follower,
    reverted_majority,
    unknown_files,
    clone,
    returning_machine,
    missing_volume,
    read_only_volume,
    changed_addresses,
    wrong_clock,
    future_clock,
    partition,
    cordoned_cluster,
    lost_blobs,
    trash_expiry,
    restored_centre,
    reverted_centre,
    drained_centre,
    routine_release,
    broken_link,
}
