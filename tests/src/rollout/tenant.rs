//! A second tenant, whom a rollout must not starve.

use std::net::{IpAddr, Ipv4Addr};

use super::Rollout;
use super::fleet::{Fleet, Pace};
use super::outcome::Outcome;
use super::pull::Release;
use crate::registry::Registry;

const REPOSITORY: &str = "other/app";
/// No other release may use it.
const SEED: u64 = u64::MAX;
const LAYER_BYTES: u64 = 4096;
const OTHER_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

/// One machine that pulls a small image at full speed.
#[derive(Clone, Debug)]
pub struct SecondTenant {
    /// The machine.
    pub fleet: Fleet,
    release: Release,
}

impl SecondTenant {
    /// Pushes the tenant's image. The tenant reaches the registry as `fleet` says. With a login, it shares the address
    /// of the rollout. Without one, only an address of its own can tell it apart.
    pub async fn set_up(fleet: Fleet, registry: &Registry) -> Result<SecondTenant, String> {
        let release = Release::new(REPOSITORY, SEED, LAYER_BYTES);
        release.push_to(registry).await.map_err(|error| format!("cannot push {REPOSITORY}: {error:?}"))?;
        let source = fleet.login.is_none().then_some(OTHER_ADDRESS);
        Ok(SecondTenant { fleet: Fleet { source, clients: 1, pace: Pace::Unlimited, ..fleet }, release })
    }

    /// Pulls the image on new connections, with a new token.
    pub async fn pull(&self) -> Outcome {
        Rollout::pull(self.fleet.clone(), &self.release).finish().await
    }
}
