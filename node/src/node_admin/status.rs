//! The part of a node's status that comes from its configuration, certificate and secrets.

use std::sync::Arc;

use admin::Services;
use admin::types::{CheckResult, Finding, NodeStatusResponse};
use health::codes::ProblemCode;
use http::Uri;

use crate::certificate::Certificate;
use crate::cluster_cert;
use crate::server::Server;

pub(crate) fn node_status(server: &Server) -> NodeStatusResponse {
    let phase = server.phase.get();
    let mut status = NodeStatusResponse {
        version: version::RELEASE.to_owned(),
        commit: version::COMMIT.to_owned(),
        format_level_max: version::FORMAT_LEVEL,
        wall_ms: runtime::clock::wall_ms(),
        unreachable_nodes: server.monitor.unreachable_nodes(),
        process_id: u64::from(std::process::id()),
        uptime_ms: runtime::clock::elapsed_ms(server.started),
        registry_url: server.config().public_url(),
        peer_address: server.config().peer_address(),
        insecure: server.config().peer.insecure && server.keys().is_none(),
        keys_in_clear: server.keys().is_some() && !server.seals.is_enabled(),
        profile: server.profile_name().to_owned(),
        ..NodeStatusResponse::default()
    };
    match server.certificate.as_ref().and_then(Certificate::expiry_warning) {
        Some(warning) if warning.is_rejected => {
            let waiting = phase.services().and_then(|services| cluster_cert::delegation_problem(&services));
            status.problems.push(ProblemCode::CertificateInvalid.with(waiting.unwrap_or(warning.text)))
        }
        Some(warning) => status.warnings.push(ProblemCode::CertificateExpiring.with(warning.text)),
        None => {}
    }
    if let Some(services) = phase.services() {
        server.dns_server.describe(&services, &mut status);
        describe_name(server, &services, &mut status);
        let renewal = cluster_cert::renewal_warning(&services);
        status.warnings.splice(..0, renewal.map(|text| ProblemCode::CertificateRenewalFailing.with(text)));
        status.warnings.extend(admin::policies::residency::warnings(&services).unwrap_or_default());
        services.backups.describe(&mut status);
        status.needs_backup = server.config().backup.warn_if_missing
            && !tls::drill::is_active()
            && services.metadata.local_view().and_then(|view| view.has_images_outside_caches()).unwrap_or(true);
        let checks = &services.checks;
        status.problems.extend(checks.separate_nodes.lock().iter().map(|text| ProblemCode::SplitBrain.with(text)));
        let unapplied = checks.settings_error.lock().clone();
        status.warnings.extend(unapplied.map(|text| ProblemCode::SettingsNotApplied.with(text)));
        let scaled = checks.scaled_below_members.lock().clone().filter(|_| services.metadata.quorum().has_quorum);
        status.warnings.extend(scaled.map(|text| ProblemCode::ScaledBelowMembers.with(text)));
        if services.metadata.quorum().is_leader {
            let lost = admin::secrets::lost(&services).unwrap_or_default();
            status.problems.extend(lost.into_iter().map(|text| ProblemCode::SecretLost.with(text)));
        }
    }
    if tls::drill::is_active() {
        let text = "this is a restore drill: it contacts nothing outside, and no region can join it";
        status.warnings.push(ProblemCode::RestoreDrill.with(text.to_owned()));
    }
    admin::cluster::status::node_status(&phase, status)
}

/// Adds this node's check of the registry's name, and whether its certificate is valid for that name.
fn describe_name(server: &Server, services: &Services, status: &mut NodeStatusResponse) {
    status.name_report = server.dns_server.name_report();
    let name = &status.dns_name;
    let Some(certificate) = server.certificate.as_ref().filter(|_| !name.is_empty()) else { return };
    let pair = certificate.current();
    let covers = |host: &str| pair.as_ref().is_some_and(|pair| pair.covers(host));
    // Otherwise clients probably get the certificate of a proxy.
    let url: Uri = status.registry_url.parse().unwrap_or_default();
    if !certificate.is_cluster_managed() && !url.host().is_some_and(covers) {
        return;
    }
    if certificate.is_valid() && !covers(name) {
        let cause =
            if cluster_cert::is_ordered(services) { " yet: it is ordered once the name is delegated" } else { "" };
        let message = format!("the registry's TLS certificate does not cover {name}{cause}");
        status.problems.push(ProblemCode::CertificateInvalid.with(message));
    }
    let invalid = ProblemCode::CertificateInvalid.with("").code;
    let (result, message) = match status.problems.iter().find(|problem| problem.code == invalid) {
        Some(problem) => (CheckResult::Failed, problem.message.clone()),
        None => (CheckResult::Ok, format!("valid for {name}")),
    };
    let check = health::name::CERTIFICATE.to_owned();
    let peer_member = services.metadata.identity().member_name.to_string();
    let finding = Finding { check, result: result.into(), message, peer_member, ..Finding::default() };
    status.name_report.get_or_insert_default().findings.push(finding);
}

/// Tracks the regions that redirects and placed jobs can use, until shutdown.
pub(crate) async fn watch_regions(server: Arc<Server>) {
    let token = server.tasks.token();
    if let Some(services) = token.run_until_cancelled(server.phase.wait_for_services()).await.flatten() {
        let public_url = || server.config().public_url();
        token.run_until_cancelled(admin::policies::residency::watch_regions(&services, &public_url)).await;
    }
}

/// Keeps the status of the other nodes at hand for the console and the metrics, until shutdown.
pub(crate) async fn monitor_cluster(server: Arc<Server>) {
    let token = server.tasks.token();
    let phase = server.phase.clone();
    server.metrics.observe_lost_secrets(move || {
        phase.get().services().and_then(|services| admin::secrets::lost(&services).ok()).map_or(0, |lost| lost.len())
    });
    let phase = server.phase.clone();
    server.metrics.observe_split_brain(move || {
        phase.get().services().map_or(0, |services| services.checks.separate_nodes.lock().len())
    });
    if let Some(services) = token.run_until_cancelled(server.phase.wait_for_services()).await.flatten() {
        Arc::clone(&server.monitor).run(services, Arc::new(move || node_status(&server)), token).await;
    }
}
