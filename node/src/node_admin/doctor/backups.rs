//! The check that the cluster has a recent and complete backup.

use admin::types::Finding;
use admin::{Services, request_status};
use futures_util::future::join_all;
use health::backups;
use state::rows;

use super::findings::Check;
use crate::node_admin::status::node_status;
use crate::server::Server;

pub(super) async fn check(server: &Server, services: &Services, peers: &[(rows::Node, rows::Member)]) -> Finding {
    let answers = join_all(peers.iter().map(|(node, _)| request_status(services, node.id))).await;
    let have_all_answered = answers.iter().all(Result::is_ok);
    let own = node_status(server);
    let is_own_failure = |code: &str| code.starts_with("backup_");
    if let Some(failure) = own.problems.iter().chain(&own.warnings).find(|problem| is_own_failure(&problem.code)) {
        let hint = health::codes::ProblemCode::from_name(&failure.code).definition().next_step;
        return Check::Backup.warning(&failure.message, hint);
    }
    let nodes = Vec::from_iter(answers.into_iter().flatten().chain([own]).map(health::wire::node_from_wire));
    if let Some((code, message)) = backups::warnings(&nodes, have_all_answered).into_iter().next() {
        return Check::Backup.warning(message, code.definition().next_step);
    }
    match backups::describe_newest(&nodes) {
        Some(newest) => Check::Backup.ok(newest),
        None => Check::Backup.skipped("no reachable member has a complete backup"),
    }
}
