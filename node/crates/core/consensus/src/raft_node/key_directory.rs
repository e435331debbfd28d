//! Maps the public keys in the state to nodes and operators.

use std::collections::{BTreeMap, HashMap};

use domain::injected::{Bug, is_active};
use domain::{KeyId, NodeId, Role};
use identity::contains_key;
use state::{View, rows, view};
use tls::{Caller, NodeName};

use crate::model::CallerIdentity;

/// The node and operator keys at one revision.
#[derive(Debug, Default)]
pub(super) struct KeyDirectory {
    nodes: BTreeMap<NodeId, NodeKeys>,
    operators: HashMap<KeyId, Vec<OperatorGrant>>,
}

/// A role that an operator's key grants.
#[derive(Debug)]
struct OperatorGrant {
    name: String,
    role: Role,
    /// Expiry, in cluster time.
    until_ms: Option<u64>,
}

#[derive(Debug)]
struct NodeKeys {
    /// Concatenated key ids.
    keys: Vec<u8>,
    removed: bool,
}

impl KeyDirectory {
    pub(super) fn from_view(view: &View) -> Result<Self, view::Error> {
        let nodes = view.nodes()?.into_iter();
        let mut operators: HashMap<KeyId, Vec<OperatorGrant>> = HashMap::new();
        for rows::Operator { key, name, role, until_ms, .. } in view.operators()? {
            operators.entry(key).or_default().push(OperatorGrant { name, role, until_ms });
        }
        Ok(KeyDirectory {
            nodes: nodes.map(|node| (node.id, NodeKeys { keys: node.certificate, removed: node.removed })).collect(),
            operators,
        })
    }

    pub(super) fn has_node(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    pub(super) fn has_no_nodes(&self) -> bool {
        self.nodes.is_empty()
    }

    /// `is_in_raft` reports whether a removed node is still in Raft's membership. `now_ms` returns the cluster
    /// time.
    pub(super) fn identify(
        &self,
        caller: &Caller,
        local: &NodeName,
        is_in_raft: impl Fn(NodeId) -> bool,
        now_ms: impl Fn() -> u64,
    ) -> CallerIdentity {
        let Some(key) = caller.public_key.as_ref().map(tls::PublicKey::id) else { return CallerIdentity::Unknown };
        let grants = self.operators.get(&key).filter(|_| caller.node.is_none()).into_iter().flatten();
        // Security control: operator-session-expiry
        let live = grants.filter(|grant| grant.until_ms.is_none_or(|until| now_ms() < until));
        if let Some(OperatorGrant { name, role, .. }) = live.max_by_key(|grant| grant.role) {
            return CallerIdentity::Operator { name: name.clone(), role: *role };
        }
        // The key decides, not the issuer, because the CA is rotated.
        let Some(name) = caller.node.or(caller.claimed) else { return CallerIdentity::Unknown };
        let node = name.node;
        // Security control: node-cluster-id
        if name.cluster != local.cluster {
            return CallerIdentity::Unknown;
        }
        // Security control: node-incarnation
        if name.incarnation != local.incarnation {
            return CallerIdentity::Removed(node);
        }
        match self.nodes.get(&node) {
            None => CallerIdentity::UnconfirmedNode(node),
            Some(_) if is_active(Bug::KnowByName) => CallerIdentity::Node(node),
            // Security control: removed-node-rejected
            Some(row) if row.removed && !is_in_raft(node) => CallerIdentity::Removed(node),
            // Security control: node-registered-key
            Some(row) if contains_key(&row.keys, key) => CallerIdentity::Node(node),
            // The key is not, or is no longer, registered for this node.
            Some(_) => CallerIdentity::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use domain::{ClusterId, Incarnation};
    use tls::{Key, PublicKey};

    use super::*;

    #[test]
    fn caller_is_identified_by_registered_key() {
        let [one, old, gone, ada, unknown] = [(); 5].map(|()| PublicKey::from_key(&Key::generate()));
        let name = |cluster, incarnation, node| NodeName {
            cluster: ClusterId([cluster; 16]),
            incarnation: Incarnation(incarnation),
            node: NodeId(node),
        };
        let row = |keys: &[&PublicKey], removed| NodeKeys {
            keys: keys.iter().flat_map(|holder| holder.id().as_bytes().to_vec()).collect(),
            removed,
        };
        let grant = |role, until_ms| OperatorGrant { name: "ada".to_owned(), role, until_ms };
        let directory = KeyDirectory {
            nodes: [(NodeId(1), row(&[&old, &one], false)), (NodeId(2), row(&[&gone], true))].into(),
            operators: [(ada.id(), vec![grant(Role::View, None), grant(Role::Own, Some(100))])].into(),
        };
        let identify = |node, holder: &PublicKey, needed| {
            let caller = Caller { node, claimed: node, public_key: Some(holder.clone()) };
            directory.identify(&caller, &name(7, 2, 9), |_| needed, || 100)
        };
        assert_eq!(identify(Some(name(7, 2, 1)), &one, false), CallerIdentity::Node(NodeId(1)));
        assert_eq!(
            identify(Some(name(7, 2, 1)), &old, false),
            CallerIdentity::Node(NodeId(1)),
            "the previous key stays valid for a while"
        );
        assert_eq!(identify(Some(name(7, 2, 1)), &unknown, false), CallerIdentity::Unknown, "unregistered key");
        assert_eq!(identify(Some(name(7, 2, 2)), &gone, false), CallerIdentity::Removed(NodeId(2)));
        assert_eq!(
            identify(Some(name(7, 2, 2)), &gone, true),
            CallerIdentity::Node(NodeId(2)),
            "the removed node is still in Raft"
        );
        assert_eq!(
            identify(Some(name(7, 2, 3)), &unknown, false),
            CallerIdentity::UnconfirmedNode(NodeId(3)),
            "the node may have joined recently"
        );
        assert_eq!(
            identify(Some(name(7, 1, 1)), &one, true),
            CallerIdentity::Removed(NodeId(1)),
            "different incarnation"
        );
        assert_eq!(identify(Some(name(8, 2, 1)), &one, false), CallerIdentity::Unknown, "different cluster");
        // The certificate is self-signed or from a newer CA.
        let claims =
            |holder: &PublicKey| Caller { node: None, claimed: Some(name(7, 2, 1)), public_key: Some(holder.clone()) };
        assert_eq!(directory.identify(&claims(&one), &name(7, 2, 9), |_| false, || 0), CallerIdentity::Node(NodeId(1)));
        assert_eq!(directory.identify(&claims(&unknown), &name(7, 2, 9), |_| false, || 0), CallerIdentity::Unknown);
        let operator = |role| CallerIdentity::Operator { name: "ada".to_owned(), role };
        assert_eq!(identify(None, &ada, false), operator(Role::View), "the owner login has expired");
        let caller = Caller { node: None, claimed: None, public_key: Some(ada) };
        assert_eq!(directory.identify(&caller, &name(7, 2, 9), |_| false, || 99), operator(Role::Own));
        assert_eq!(identify(None, &one, false), CallerIdentity::Unknown, "a node key does not identify an operator");
        assert_eq!(directory.identify(&Caller::default(), &name(7, 2, 9), |_| true, || 0), CallerIdentity::Unknown);
    }
}
