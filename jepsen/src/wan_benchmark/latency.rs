//! The round trips that small images and the start of a cold pull need.

use std::time::Duration;

use http::Method;
use tests::client::HttpRequest;

use super::clients::Image;
use crate::regions::{MIB, Path, Regions, time};
use crate::testbed::Host;

const PATH: Path = Path::new(500, 150, 0.0);
const SAMPLES: usize = 5;
/// Long enough for TCP to forget its window.
const PAUSE: Duration = Duration::from_secs(2);

pub(super) async fn median(sample: impl AsyncFn(usize) -> Result<Duration, String>) -> Result<Duration, String> {
    let mut samples = Vec::new();
    for number in 0..SAMPLES {
        samples.push(sample(number).await?);
    }
    samples.sort();
    Ok(samples[SAMPLES / 2])
}

fn print(name: &str, took: Duration) {
    let round_trips = took.as_millis() as f64 / PATH.round_trip_ms as f64;
    println!("| {name} | {:.2} s | {round_trips:.1} |", took.as_secs_f64());
}

pub(super) async fn measure(host: &Host) -> Result<(), String> {
    let regions = Regions::start(host, 3, PATH).await?;
    println!("| At {PATH} | Median | Round trips |\n| --- | --: | --: |");
    let small = || Image::new(&[16 * 1024; 5]);
    for (index, place) in [(0, "in the leader's region"), (1, "at a follower")] {
        let reference = |client: &str, number| regions.reference(index, &format!("{client}-{index}-{number}"));
        let crane = median(async |number| small()?.crane_push(&reference("crane", number)).await).await?;
        print(&format!("Five small layers with crane, {place}"), crane);
        let skopeo = median(async |number| small()?.skopeo_push(&reference("skopeo", number)).await).await?;
        print(&format!("Five small layers with skopeo, {place}"), skopeo);
    }
    let after_pause = async |number| {
        tokio::time::sleep(PAUSE).await;
        Image::new(&[3 * MIB])?.crane_push(&regions.reference(0, &format!("medium-{number}"))).await
    };
    print("A 3 MiB image after a pause, in the leader's region", median(after_pause).await?);
    regions.keep_local("cold").await?;
    let first_byte = async |_| {
        let image = Image::new(&[16 * MIB])?;
        image.crane_push(&regions.reference(0, "cold")).await?;
        tokio::time::sleep(PAUSE).await;
        // The node sends the headers once it has the first verified bytes.
        let request = HttpRequest::new(Method::GET, format!("/v2/cold/blobs/{}", image.layers[0]));
        time(async {
            let status = regions.registry(1).open(request).await.map_err(|error| format!("{error:?}"))?.status;
            if status.is_success() { Ok(()) } else { Err(format!("a cold pull got {status}")) }
        })
        .await
    };
    print("The first byte of a cold pull", median(first_byte).await?);
    Ok(())
}
