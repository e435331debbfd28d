//! A command prints a new secret once, and only on standard output.

use tests::binaries;
use tests::cluster::{Cluster, Options};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn secret_is_printed_once() {
    let cluster = Cluster::start(1, Options::default()).await;
    let endpoint = cluster.regions[0].endpoint();
    for line in [
        "token create --join",
        "token create --join --region tokyo --uses 2 --json",
        "operator invite ada",
        "robot create ci",
        "robot renew ci --json",
    ] {
        let output = binaries::cli().args(line.split(' ')).args(["--endpoint", &endpoint]).output().unwrap();
        let [printed, advice] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        assert!(output.status.success(), "{line}: {advice}");
        let secret = printed.split(['"', '\n']).find(|word| word.starts_with("ls")).expect(line);
        assert_eq!([&printed, &advice].map(|text| text.matches(secret).count()), [1, 0], "{line}");
    }
    cluster.finish().await;
}
