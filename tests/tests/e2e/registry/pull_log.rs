//! `cluster-cli pulls` asks every member, survives restarts, and names the members whose pulls may be missing.

use serde_json::Value;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::layout::Member;
use tests::operator::Operator;
use tests::wait;

const COMMAND: &str = "pulls app:v1 --since 7d";

fn rows(list: &Value, names: [&str; 2]) -> Vec<String> {
    let row = |item: &Value| names.map(|name| item[name].as_str().expect("a text")).join(" ");
    let mut rows = Vec::from_iter(list.as_array().expect("a list").iter().map(row));
    rows.sort();
    rows
}

async fn await_answer(operator: &Operator, exit: i32, pulls: &[&str], gaps: &[&str]) {
    wait::until("the list of pulls", WAIT_TIMEOUT, || async {
        let (code, page) = operator.partial_json(COMMAND).await?;
        let is_expected = code == Some(exit)
            && rows(&page["items"], ["region", "member"]) == pulls
            && rows(&page["gaps"], ["member", "cause"]) == gaps;
        if is_expected { Ok(()) } else { Err(format!("{code:?}: {page}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn pulls_of_all_members_are_listed_or_the_member_is_named() {
    let layout = vec![Member::new("paris", "paris"), Member::new("paris", "paris-2"), Member::new("tokyo", "tokyo")];
    let mut cluster = Cluster::start(3, Options { layout, ..Options::default() }).await;
    let operator = Operator(cluster.regions[0].endpoint());
    cluster.at(0).push_image("app", "v1", &Image::new(1, &[100])).await.expect("a push");
    for member in 0..3 {
        cluster.at(member).manifest("app", "v1").await.expect("a pull");
    }
    let all = ["paris paris", "paris paris-2", "tokyo tokyo"];
    await_answer(&operator, 0, &all, &[]).await;
    assert!(operator.run(COMMAND).await.contains("(anonymous)  127.0.0.1  tokyo"));

    cluster.make_leader(0).await;
    cluster.kill(2);
    await_answer(&operator, 3, &all[..2], &["tokyo unreachable"]).await;
    let (_, errors) = operator.exit_code_and_errors(COMMAND).await;
    assert!(errors.contains("tokyo did not answer"), "{errors}");
    cluster.restart(2);
    await_answer(&operator, 0, &all, &[]).await;

    // A node that has been upgraded starts without a log too.
    cluster.stop(1).await;
    std::fs::remove_dir_all(cluster.regions[1].data().join("pulls")).expect("the log exists");
    cluster.restart(1);
    await_answer(&operator, 1, &["paris paris", "tokyo tokyo"], &["paris-2 shorter"]).await;

    cluster.destroy(2);
    cluster.rejoin(2, 0).await;
    await_answer(&operator, 1, &["paris paris"], &["paris-2 shorter", "tokyo removed"]).await;

    cluster.kill(1);
    cluster.kill(2);
    wait::until("the members to be named without a quorum", WAIT_TIMEOUT, || async {
        let (code, errors) = operator.exit_code_and_errors(COMMAND).await;
        let is_named = code == Some(3) && errors.contains("has no quorum") && errors.contains("tokyo did not answer");
        if is_named { Ok(()) } else { Err(errors) }
    })
    .await;
    cluster.finish().await;
}
