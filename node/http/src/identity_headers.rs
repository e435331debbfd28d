//! The region and node headers of every response.

use domain::{NodeId, RegionName};
use http::{HeaderMap, HeaderValue};
use parking_lot::RwLock;

use super::header_names;

/// Keeps the encoded values, so that a response allocates none.
pub(super) struct IdentityHeaders {
    /// A merge changes the region.
    region: RwLock<HeaderValue>,
    node: HeaderValue,
}

impl IdentityHeaders {
    pub(super) fn new(region: &RegionName, node: NodeId) -> Self {
        IdentityHeaders { region: RwLock::new(encode(region)), node: HeaderValue::from(node.0) }
    }

    pub(super) fn add_to(&self, headers: &mut HeaderMap, region: &RegionName) {
        let mut value = self.region.read().clone();
        if value.as_bytes() != region.as_str().as_bytes() {
            value = encode(region);
            self.region.write().clone_from(&value);
        }
        headers.insert(header_names::REGION, value);
        headers.insert(header_names::NODE, self.node.clone());
    }
}

fn encode(region: &RegionName) -> HeaderValue {
    HeaderValue::from_str(region.as_str()).expect("a region name has only letters, digits and hyphens")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn region_header_follows_a_merge() {
        let identity = IdentityHeaders::new(&RegionName::parse("lyon").unwrap(), NodeId(3));
        for region in ["lyon", "paris", "paris"] {
            let mut headers = HeaderMap::new();
            identity.add_to(&mut headers, &RegionName::parse(region).unwrap());
            assert_eq!(headers[header_names::REGION], region);
            assert_eq!(headers[header_names::NODE], "3");
        }
    }
}
