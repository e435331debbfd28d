//! Renders a plan as a Terraform module, in JSON syntax, with Google Cloud DNS geolocation records.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::plan::{HEALTH_PATH, Plan};

pub(super) const APPLY_HINT: &str = "save the output as dns.tf.json, then run: \
    terraform init && terraform apply -var project=PROJECT -var managed_zone=ZONE";

pub(super) fn module(plan: &Plan) -> Value {
    json!({
        "terraform": { "required_providers": { "google": { "source": "hashicorp/google", "version": ">= 7.0" } } },
        "variable": {
            "project": { "type": "string", "description": "ID of the project that has the zone" },
            "managed_zone": { "type": "string", "description": "Resource name of the public zone, not its domain" },
        },
        "resource": {
            "google_compute_health_check": { "longshore": health_check(plan) },
            "google_dns_record_set": record_sets(plan),
        },
    })
}

fn health_check(plan: &Plan) -> Value {
    let protocol = if plan.url.is_https { "https_health_check" } else { "http_health_check" };
    json!({
        "project": "${var.project}",
        "name": plan.resource_name(),
        // Checks of external endpoints need exactly three source regions, and an interval of at least 30 s.
        "source_regions": ["asia-southeast1", "europe-west1", "us-central1"],
        "check_interval_sec": 30,
        "timeout_sec": 5,
        "healthy_threshold": 2,
        "unhealthy_threshold": 2,
        protocol: { "host": plan.url.host.to_string(), "port": plan.url.port, "request_path": HEALTH_PATH },
    })
}

fn record_sets(plan: &Plan) -> BTreeMap<String, Value> {
    let mut locations = BTreeMap::<&str, Vec<Value>>::new();
    for ((record_type, cloud_region), routes) in plan.pools() {
        let addresses: Vec<_> = routes.iter().map(|route| route.target.to_string()).collect();
        let item = json!({ "location": cloud_region, "health_checked_targets": { "external_endpoints": addresses } });
        locations.entry(record_type).or_default().push(item);
    }
    let sets = locations.into_iter().map(|(record_type, items)| {
        let set = json!({
            "project": "${var.project}",
            "managed_zone": "${var.managed_zone}",
            "name": format!("{}.", plan.url.host),
            "type": record_type,
            "ttl": plan.ttl_s,
            "routing_policy": { "health_check": "${google_compute_health_check.longshore.id}", "geo": items },
        });
        (format!("longshore_{}", record_type.to_ascii_lowercase()), set)
    });
    sets.collect()
}
