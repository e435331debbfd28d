//! Three regions whose traffic passes through proxies that delay it: reads, pushes by real clients, and failures.

mod failures;
mod pushes;
mod reads;
mod regions;

pub(crate) use self::pushes::{PushClient, push_clients};
use self::regions::Regions;
use crate::options::Options;
use crate::report::print_rows;

pub(crate) async fn measure(options: &Options, clients: &[PushClient]) -> Result<(), String> {
    eprintln!("starting three regions");
    let mut regions = Regions::start().await?;
    let undelayed = pushes::time(options, &regions, clients).await?;
    regions.set_round_trips([regions::ROUND_TRIP_MS; 3]).await?;
    let mut rows = reads::measure(options, &regions).await?;
    rows.extend(pushes::rows(&pushes::time(options, &regions, clients).await?, &undelayed));
    rows.push(failures::kill_lease_holders(options, &mut regions).await?);
    rows.push(failures::kill_leaders(options, &mut regions).await?);
    print_rows("Three regions", &rows);
    Ok(())
}
