//! Reads a node's Prometheus metrics.

use http::Method;

use crate::client::{Client, HttpRequest};
use crate::cluster::Region;

/// Returns the value of a metric without labels. A counter's name includes `_total`.
pub async fn metric(region: &Region, name: &str) -> Result<u64, String> {
    let client = Client::new(region.operator.to_string());
    let request = HttpRequest::new(Method::GET, "/metrics");
    let response = client.send(request).await.map_err(|failure| format!("{failure:?}"))?;
    parse_value(&response.text(), name).ok_or_else(|| format!("{} does not export {name}", region.name))
}

fn parse_value(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::parse_value;

    #[test]
    fn metric_name_must_match_exactly() {
        let text = "# HELP a_b what it is\na_b_total 7\na_b 5\nc{d=\"e\"} 1\n";
        assert_eq!(parse_value(text, "a_b"), Some(5));
        assert_eq!(parse_value(text, "a_b_total"), Some(7));
        assert_eq!(parse_value(text, "c"), None);
    }
}
