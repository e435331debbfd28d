//! Admin operation that reloads the configuration.

use admin::activity::audit;
use admin::types::ReloadResponse;
use admin::{Error, ErrorKind};
use consensus::Origin;

use crate::config::{ConfigChanges, format_diagnostics};
use crate::server::Server;

pub(crate) async fn reload(server: &Server, origin: Origin) -> Result<ReloadResponse, Error> {
    let ConfigChanges { applied, after_restart } = server.reload().await.map_err(|errors| {
        let problems = format_diagnostics(&errors.list);
        let message = format!("{}; the node keeps its current configuration\n{problems}", errors.summary());
        Error::new(ErrorKind::Aborted, message, "correct the file or the environment, then retry")
    })?;
    let services = server.phase.get().services();
    if let Some(services) = services.as_ref().filter(|_| !applied.is_empty()) {
        audit::record_action(services, origin, "config.reload", applied.join(" ")).await;
    }
    let to_strings = |keys: Vec<&str>| keys.into_iter().map(str::to_owned).collect();
    Ok(ReloadResponse {
        node: services.map_or(0, |services| services.metadata.identity().node.0),
        file: server.source.to_string(),
        adopted: to_strings(applied),
        after_restart: to_strings(after_restart),
    })
}
