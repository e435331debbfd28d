//! The access table of the peer listener. Methods that are listed neither here nor in [`Operation`] are denied.

use admin::operation::Operation;
use consensus::CallerIdentity;
use domain::Role;

/// The kind of caller that a method requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequiredAccess {
    /// A cluster member known to this node.
    Node,
    /// A cluster member, or an operator with at least this role.
    NodeOr(Role),
    /// An operator with at least this role.
    Operator(Role),
    /// Any caller. The request carries its own credentials or reveals nothing sensitive.
    Public,
    /// Any caller, even without TLS and on an unjoined node.
    Anonymous,
    /// A caller on the node's machine, because an unjoined node has no operators yet.
    Local,
}

const METADATA: &str = "/longshore.raft.v1.Metadata/";
const BOOTSTRAP: &str = "/longshore.raft.v1.Birth/";
const BLOBS: &str = "/longshore.blobs.v1.Blobs/";
const LINK: &str = "/longshore.link.v1.Link/";
pub(super) const SESSIONS: &str = "/longshore.sessions.v1.Sessions/";
const FLIGHTS: &str = "/longshore.cache.v1.Flights/";
const LOOKUPS: &str = "/longshore.cache.v1.Lookups/";
const ADMIN: &str = "/longshore.admin.v1.Admin/";

/// Returns `None` for an unknown method.
pub(super) fn required_access(path: &str) -> Option<RequiredAccess> {
    let (service, method) = path.split_at(path.rfind('/')? + 1);
    match (service, method) {
        (METADATA, "Append" | "Heartbeat" | "Vote" | "PreVote" | "TransferLeader" | "OfferSnapshot")
        | (METADATA, "SendSnapshot" | "AskState" | "FetchState" | "Propose" | "ReadIndex" | "Compare")
        | (METADATA, "Roll" | "FetchEntry" | "Ping" | "Copies" | "ShareKeys" | "Gossip")
        | (BLOBS, "Read" | "ReadMany" | "Urge" | "Sketch" | "Check" | "CountCached" | "Stage" | "Push" | "Locate")
        | (BLOBS, "Presign" | "Progress" | "FindUploads" | "Space")
        | (LINK, "Carry" | "Probe")
        | (SESSIONS, "Status" | "Cancel" | "Append" | "Close" | "Adopt")
        | (LOOKUPS, "Lookup")
        | (FLIGHTS, "Acquire" | "Release" | "Follow" | "Head") => Some(RequiredAccess::Node),
        // A join request carries its own token, and a removed node must be able to learn that it was removed.
        (BOOTSTRAP, "Mint" | "Standing") => Some(RequiredAccess::Public),
        (ADMIN, _) => admin_access(method),
        _ => None,
    }
}

fn admin_access(method: &str) -> Option<RequiredAccess> {
    Some(match (method, Operation::from_method(method)) {
        ("Init" | "Join" | "CheckJoin", _) => RequiredAccess::Local,
        ("Enrol" | "ProbeJoin", _) => RequiredAccess::Public,
        ("Hello" | "ApplyToJoin", _) => RequiredAccess::Anonymous,
        (_, Some(operation)) if is_open_to_nodes(operation) => RequiredAccess::NodeOr(operation.role()),
        (_, Some(operation)) => RequiredAccess::Operator(operation.role()),
        // Security control: unknown-method-denied
        _ => return None,
    })
}

/// True for the admin operations that nodes also call on each other.
fn is_open_to_nodes(operation: Operation) -> bool {
    matches!(
        operation,
        Operation::NodeStatus
            | Operation::LookAround
            | Operation::ReportPulls
            | Operation::ReadPullLog
            | Operation::Diagnose
            | Operation::DebugInfo
            // The node that an owner calls passes this request on to the others.
            | Operation::ConfirmRestore
            // Followers forward this request to the leader.
            | Operation::TransferLeader
    )
}

/// True for the operations that wait while the node catches up. Those that report on its health do not.
pub(super) fn needs_current_state(path: &str) -> bool {
    let Some(method) = path.strip_prefix(ADMIN) else { return false };
    let is_for_operators =
        matches!(admin_access(method), Some(RequiredAccess::Operator(_) | RequiredAccess::NodeOr(_)));
    is_for_operators && !matches!(method, "NodeStatus" | "ClusterStatus" | "LookAround" | "Diagnose" | "DebugInfo")
}

/// Whether an authenticated caller meets the requirement.
pub(super) fn is_allowed(identity: &CallerIdentity, required: RequiredAccess) -> bool {
    match (required, identity) {
        (RequiredAccess::Anonymous, _) => true,
        // Security control: node-only-methods
        // Security control: node-is-not-operator
        (RequiredAccess::Public, _) | (RequiredAccess::Node | RequiredAccess::NodeOr(_), CallerIdentity::Node(_)) => {
            true
        }
        // Security control: operator-role
        (
            RequiredAccess::NodeOr(minimum) | RequiredAccess::Operator(minimum),
            CallerIdentity::Operator { role, .. },
        ) => *role >= minimum,
        // A cluster owner may repeat a join on a node that is already a member.
        (RequiredAccess::Local, CallerIdentity::Operator { role, .. }) => *role == Role::Own,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use domain::NodeId;

    use super::*;

    /// Every method declared in the .proto files.
    fn methods() -> Vec<String> {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto/proto");
        let mut found = Vec::new();
        for file in ["raft", "blobs", "sessions", "cache", "cache_lookup", "admin"] {
            let text = std::fs::read_to_string(folder.join(format!("{file}.proto"))).expect("read proto file");
            let package = text.lines().find_map(|line| line.strip_prefix("package ")).expect("package declaration");
            let mut service = "";
            for line in text.lines() {
                if let Some(name) = line.strip_prefix("service ") {
                    service = name.trim_end_matches(" {");
                }
                if let Some(method) = line.trim().strip_prefix("rpc ") {
                    let name = method.split('(').next().unwrap_or_default();
                    found.push(format!("/{}.{service}/{name}", package.trim_end_matches(';')));
                }
            }
        }
        found
    }

    /// Pins the set of methods that each kind of caller may use.
    #[test]
    fn access_table_covers_every_method() {
        let methods = methods();
        assert!(methods.len() > 50, "{methods:?}");
        for method in &methods {
            assert!(required_access(method).is_some(), "{method} is missing from the access table");
        }
        let operator = |role| CallerIdentity::Operator { name: "ada".to_owned(), role };
        let open_to = |identity: &CallerIdentity| -> Vec<&str> {
            let open = methods
                .iter()
                .filter(|method| is_allowed(identity, required_access(method).expect("method is in the access table")));
            open.map(|method| method.rsplit('.').next().unwrap_or_default()).collect()
        };
        let public = open_to(&CallerIdentity::Unknown);
        assert_eq!(
            public,
            ["Birth/Mint", "Birth/Standing", "Admin/Enrol", "Admin/Hello", "Admin/ApplyToJoin", "Admin/ProbeJoin"]
        );
        assert_eq!(open_to(&CallerIdentity::Removed(NodeId(2))), public, "a removed node has only public access");
        let node = open_to(&CallerIdentity::Node(NodeId(2)));
        let admin = |open: &[&str]| open.iter().filter(|method| method.starts_with("Admin/")).count();
        assert!(node.contains(&"Admin/ConfirmRestore"), "a node forwards the confirmation to its peers");
        assert_eq!(admin(&node), 12, "a node must not have operator access: {node:?}");
        assert_eq!(
            open_to(&CallerIdentity::UnconfirmedNode(NodeId(2))),
            public,
            "an unknown node has only public access"
        );
        let [view, operate, own] = Role::ALL.map(|role| open_to(&operator(role)));
        assert!(
            view.iter().all(|method| operate.contains(method)) && operate.iter().all(|method| own.contains(method))
        );
        assert!(admin(&view) < admin(&operate) && admin(&operate) < admin(&own));
        assert_eq!(admin(&own), methods.iter().filter(|method| method.contains("Admin")).count());
        assert!(own.iter().all(|method| !method.starts_with("Metadata/") && !method.starts_with("Blobs/")));
    }

    #[test]
    fn unlisted_methods_are_denied() {
        for path in ["", "/", "/longshore.admin.v1.Admin/", "/longshore.admin.v1.Admin/Leave/", "/other.Service/Leave"]
        {
            assert_eq!(required_access(path), None, "{path}");
        }
    }
}
