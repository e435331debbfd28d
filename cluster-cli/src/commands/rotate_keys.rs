//! `rotate-keys`: replaces the secrets that all nodes share.

use proto::admin::RenewSecretsRequest;

use crate::output::{errln, outln, units};
use crate::{Client, Endpoints, Failure, WRITE};

pub(crate) const ROTATE_KEYS_HELP: &str = "\
This command does not rotate the nodes' own keys. An attacker with a copy of a node's `keys` file can still
authenticate as that node and receive the new secrets. If a node is compromised, replace it. That also rotates the
shared secrets:

  cluster-cli token create --join --region tokyo
  cluster-cli join 10.1.0.4:7000 --region tokyo --token lsj1-… --replace 3";

pub(crate) async fn rotate_keys(endpoints: Endpoints) -> Result<(), Failure> {
    let revision = endpoints.call(WRITE, &RenewSecretsRequest {}, Client::renew_secrets).await?.revision;
    let revision = units::thousands(revision);
    outln!("key rotation requested at revision {revision}; the cluster's keys will be replaced within seconds");
    errln!("unused join tokens become invalid; registry clients get new tokens automatically");
    errln!("node keys are not rotated: if a node's `keys` file has leaked, replace that node (join --replace)");
    Ok(())
}
