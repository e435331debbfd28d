//! Renders a plan as a CloudFormation template with Route 53 latency records.

use serde_json::{Value, json};

use super::plan::{HEALTH_PATH, Plan, Route, short_hash};
use super::target::Target;

pub(super) fn apply_hint(plan: &Plan) -> String {
    format!(
        "save the output as dns.json, then run: aws cloudformation deploy --template-file dns.json --stack-name {} \
         --parameter-overrides HostedZoneId=ZONE_ID",
        plan.resource_name()
    )
}

pub(super) fn template(plan: &Plan) -> Value {
    // One group is one change batch, so the name keeps resolving while regions are added and removed.
    let mut resources = json!({
        "Records": {
            "Type": "AWS::Route53::RecordSetGroup",
            "Properties": { "HostedZoneId": { "Ref": "HostedZoneId" }, "RecordSets": records(plan) },
        },
    });
    for route in &plan.routes {
        resources[check_id(route)] = health_check(plan, route);
    }
    json!({
        "AWSTemplateFormatVersion": "2010-09-09",
        "Description": format!("Routes {} to the nearest ready Longshore region", plan.url.host),
        "Parameters": {
            "HostedZoneId": { "Type": "AWS::Route53::HostedZone::Id", "Description": "The zone for the records" },
        },
        "Resources": resources,
    })
}

/// Depends only on the route itself, so that a change in one region replaces no other region's health check.
fn check_id(route: &Route) -> String {
    format!("Check{}{}", route.region.replace('-', ""), short_hash(&route.target.to_string()))
}

fn health_check(plan: &Plan, route: &Route) -> Value {
    let mut config = json!({
        "Type": if plan.url.is_https { "HTTPS" } else { "HTTP" },
        "Port": plan.url.port,
        "ResourcePath": HEALTH_PATH,
        "EnableSNI": plan.url.is_https,
        "RequestInterval": 10,
        "FailureThreshold": 3,
    });
    match &route.target {
        Target::Hostname(name) => config["FullyQualifiedDomainName"] = json!(name),
        Target::Address(address) => {
            config["IPAddress"] = json!(address.to_string());
            // Beside an address, the name is not resolved. It is only sent as Host and SNI.
            config["FullyQualifiedDomainName"] = json!(plan.url.host.to_string());
        }
    }
    let tags = json!([{ "Key": "Name", "Value": format!("longshore-{}", route.region) }]);
    json!({
        "Type": "AWS::Route53::HealthCheck",
        "Properties": { "HealthCheckConfig": config, "HealthCheckTags": tags },
    })
}

/// A record has one health check, and a cloud region has one latency record. Several targets in one cloud region
/// therefore become weighted records behind an alias, which must follow them in the batch.
fn records(plan: &Plan) -> Vec<Value> {
    let name = format!("{}.", plan.url.host);
    let checked = |name: &str, route: &Route| {
        json!({
            "Name": name,
            "Type": route.target.record_type(),
            "TTL": plan.ttl_s.to_string(),
            "ResourceRecords": [route.target.to_string()],
            "HealthCheckId": { "Ref": check_id(route) },
        })
    };
    let mut records = Vec::new();
    for ((record_type, cloud_region), routes) in plan.pools() {
        let mut latency = if let [route] = routes[..] {
            checked(&name, route)
        } else {
            let pool = format!("{cloud_region}.pool.{name}");
            for route in routes {
                let mut weighted = checked(&pool, route);
                weighted["SetIdentifier"] =
                    json!(format!("{}-{}", route.region, short_hash(&route.target.to_string())));
                weighted["Weight"] = json!(1);
                records.push(weighted);
            }
            let zone = json!({ "Ref": "HostedZoneId" });
            let alias = json!({ "DNSName": pool, "HostedZoneId": zone, "EvaluateTargetHealth": true });
            json!({ "Name": name, "Type": record_type, "AliasTarget": alias })
        };
        latency["SetIdentifier"] = json!(cloud_region);
        latency["Region"] = json!(cloud_region);
        records.push(latency);
    }
    records
}
