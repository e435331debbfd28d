//! Three regions whose traffic passes through proxies that delay it: reads and failures. Proxies hide TCP, so
//! `jepsen links` measures everything that moves layers.

mod failures;
mod reads;
mod regions;

use self::regions::Regions;
use crate::options::Options;
use crate::report::print_rows;

pub(crate) async fn measure(options: &Options) -> Result<(), String> {
    eprintln!("starting three regions");
    let mut regions = Regions::start().await?;
    regions.set_round_trips([regions::ROUND_TRIP_MS; 3]).await?;
    let mut rows = reads::measure(options, &regions).await?;
    rows.push(failures::kill_lease_holders(options, &mut regions).await?);
    rows.push(failures::kill_leaders(options, &mut regions).await?);
    print_rows("Three regions", &rows);
    Ok(())
}
