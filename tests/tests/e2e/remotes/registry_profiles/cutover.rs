//! The product as the old registry during a cut-over.

use http::Method;

use super::case::{Case, UNREADABLE};

pub(super) async fn new_repositories_leave_the_others_current(case: Case) {
    case.seed("team/app", "v1", 1).await;
    case.cli.run(&format!("{} --wait", case.import_command_for(&["team/app"]))).await;
    case.run("import cutover").await;
    // No pass runs now, so only client requests reach the source.
    case.run("import pause").await;

    let local = case.image(2);
    for (seed, repository) in (10..).zip(UNREADABLE) {
        let moved = case.seed("team/app", "v1", seed).await;
        // Clients begin a push with this request.
        let head = case.send(Method::HEAD, &format!("{repository}/blobs/{}", local.blobs[1].digest())).await;
        assert_eq!(head.status, 404, "{repository}");
        case.assert_serves("team/app", "v1", &moved).await;
        case.push(repository, "local", &local).await;
        let absent = case.send(Method::GET, &format!("{repository}/manifests/absent")).await;
        assert_eq!(absent.status, 404, "{repository}: {absent:?}");
    }

    // An expired token must not make a tag of the source look absent.
    let late = case.seed("team/app", "late", 3).await;
    case.remote.expire_tokens();
    case.assert_serves("team/app", "late", &late).await;

    let last = case.seed("team/app", "last", 4).await;
    case.run("import resume").await;
    case.run("import finish").await;
    case.remote.set_down(true);
    case.assert_same_tags("team/app").await;
    case.assert_serves("team/app", "last", &last).await;
    for repository in UNREADABLE {
        case.assert_serves(repository, "local", &local).await;
    }
}
