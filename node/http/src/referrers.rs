//! The OCI referrers API, which lists the manifests that refer to a subject as an image index.

use cache::Served;
use domain::{Digest, RepositoryName, media_type};
use http::HeaderValue;
use registry::referrers::ReferrersQuery;
use serde::Serialize;
use serde_json::value::RawValue;
use state::rows::Referrer;

use super::error::{ApiError, HttpResult};
use super::{RequestContext, header_names, json_page, paging, parse_digest, upstream_warning};

/// `GET /v2/NAME/referrers/DIGEST`: an unknown repository or subject has an empty list.
pub(super) async fn list(request: &RequestContext, name: RepositoryName, digest: &str) -> HttpResult {
    let subject = parse_digest(digest)?;
    let filter = request.query.get("artifactType").filter(|text| !text.is_empty()).map(str::to_owned);
    let page = paging::page(&request.query)?;
    // The server generates `last` as a digest. Any other value starts from the beginning.
    let last = page.last.as_deref().and_then(|text| Digest::parse(text).ok());
    let path = format!("/v2/{name}/referrers/{subject}");
    let query = ReferrersQuery { repository: name, subject, artifact_type: filter.clone(), last, rows: page.rows };
    let read_options = paging::with_previous_revision(&request.query, request.read_options);
    let Served { value: page, warning } = request.cache().referrers(query, read_options).await?;
    let as_of = page.as_of;
    let link = page.next.map(|next| paging::link(&path, &request.query, &next.to_string(), as_of.revision));
    let index = index(page.rows).map_err(|error| ApiError::internal(&error))?;
    let mut response = json_page(request, media_type::OCI_INDEX, index, as_of, link)?;
    if filter.is_some() {
        response.headers_mut().insert(header_names::FILTERS_APPLIED, HeaderValue::from_static("artifactType"));
    }
    upstream_warning::add(Ok(response), warning)
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Index {
    schema_version: u32,
    media_type: &'static str,
    manifests: Vec<Descriptor>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    media_type: String,
    digest: String,
    size: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    artifact_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    annotations: Option<Box<RawValue>>,
}

/// Serializes the image index. Annotations are copied verbatim from the manifests, so this fails if they are not valid
/// JSON.
fn index(rows: Vec<Referrer>) -> serde_json::Result<Vec<u8>> {
    let descriptor = |row: Referrer| {
        let Referrer { digest, media_type, size, artifact_type, annotations } = row;
        let annotations = annotations.map(RawValue::from_string).transpose()?;
        Ok(Descriptor { media_type, digest: digest.to_string(), size, artifact_type, annotations })
    };
    let manifests = rows.into_iter().map(descriptor).collect::<serde_json::Result<_>>()?;
    serde_json::to_vec(&Index { schema_version: 2, media_type: media_type::OCI_INDEX, manifests })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn descriptor_omits_absent_fields() {
        let digest = Digest::Sha256([1; 32]);
        let row = |artifact_type: Option<&str>, annotations: Option<&str>| Referrer {
            digest,
            media_type: "m".to_owned(),
            size: 3,
            artifact_type: artifact_type.map(str::to_owned),
            annotations: annotations.map(str::to_owned),
        };
        let encoded = index(vec![row(Some("t"), Some(r#"{ "k": "\u0076" }"#)), row(None, None)]).expect("JSON");
        let full = json!({
            "mediaType": "m", "digest": digest.to_string(), "size": 3, "artifactType": "t", "annotations": { "k": "v" }
        });
        let plain = json!({ "mediaType": "m", "digest": digest.to_string(), "size": 3 });
        assert_eq!(
            serde_json::from_slice::<Value>(&encoded).expect("JSON"),
            json!({ "schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": [full, plain] })
        );
        assert!(index(vec![row(None, Some("{"))]).is_err());
    }
}
