//! Dates an image whose source has no push times, because retention ranks imported tags by their dates.

use domain::calendar::parse_rfc3339;
use domain::{Digest, RepositoryName};
use runtime::clock;
use serde::Deserialize;

use super::Pass;
use super::document::Document;
use crate::failure::Failure;

/// 2013-01-01. No image is older, so an earlier date is the constant of a reproducible build, such as 1970 or 1980.
const EARLIEST_MS: u64 = 1_356_998_400_000;
/// How far the clock of a build machine may be ahead.
const CLOCK_ERROR_MS_MAX: u64 = 3_600_000;
const CONFIG_BYTES_MAX: u64 = 4 << 20;
/// The platforms of an index whose configs are read.
const PLATFORMS_MAX: usize = 16;

/// The fields of a manifest or a config that lead to a date. Labels are ignored, because images inherit them.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Dated {
    created: Option<String>,
    annotations: Option<Annotations>,
    config: Option<Descriptor>,
    history: Option<Vec<Step>>,
}

#[derive(Deserialize)]
struct Annotations {
    #[serde(rename = "org.opencontainers.image.created")]
    created: Option<String>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: Option<String>,
}

#[derive(Deserialize)]
struct Step {
    /// In schema 1, the first step holds the config.
    #[serde(rename = "v1Compatibility")]
    config: Option<String>,
}

impl Dated {
    fn parse(json: &[u8]) -> Dated {
        serde_json::from_slice(json).unwrap_or_default()
    }

    fn date_ms(&self, now_ms: u64) -> Option<u64> {
        let first_step = self.history.iter().flatten().next().and_then(|step| step.config.as_ref());
        let embedded = first_step.and_then(|config| Dated::parse(config.as_bytes()).created);
        let annotated = self.annotations.as_ref().and_then(|annotations| annotations.created.as_ref());
        let texts = [self.created.as_ref(), annotated, embedded.as_ref()];
        let dates = texts.into_iter().flatten().filter_map(|text| parse_rfc3339(text));
        dates.filter(|date_ms| (EARLIEST_MS..=now_ms + CLOCK_ERROR_MS_MAX).contains(date_ms)).max()
    }

    fn config(&self) -> Option<Digest> {
        Digest::parse(self.config.as_ref()?.digest.as_ref()?).ok()
    }
}

impl Pass {
    /// The latest usable date in a manifest, its platforms and their configs, which must be stored already.
    pub(super) async fn build_date(&self, name: &RepositoryName, image: &Document) -> Result<Option<u64>, Failure> {
        let mut bodies = vec![image.body.clone()];
        for platform in image.manifests.iter().take(PLATFORMS_MAX) {
            bodies.extend(self.view()?.manifest_body(name, &platform.digest)?);
        }
        let now_ms = clock::wall_ms();
        let mut latest_ms = None;
        for body in bodies {
            let manifest = Dated::parse(&body);
            latest_ms = latest_ms.max(manifest.date_ms(now_ms));
            if let Some(digest) = manifest.config()
                && let Some(config) = self.services.ingester.read_blob(name, digest, CONFIG_BYTES_MAX).await?
            {
                latest_ms = latest_ms.max(Dated::parse(&config).date_ms(now_ms));
            }
        }
        Ok(latest_ms)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const DATE: &str = "2024-05-01T10:00:00Z";

    fn date_ms(document: &Value) -> Option<u64> {
        let now_ms = parse_rfc3339("2026-01-01T00:00:00Z").unwrap();
        Dated::parse(document.to_string().as_bytes()).date_ms(now_ms)
    }

    #[test]
    fn date_comes_from_a_config_an_annotation_or_schema_1() {
        for document in [
            json!({"created": DATE, "config": {"Env": null}, "history": [{"created_by": "RUN make"}]}),
            json!({"annotations": {"org.opencontainers.image.created": DATE}}),
            json!({"history": [{"v1Compatibility": json!({"created": DATE}).to_string()}]}),
        ] {
            assert_eq!(date_ms(&document), parse_rfc3339(DATE), "{document}");
        }
    }

    #[test]
    fn constants_of_reproducible_builds_and_future_dates_are_unusable() {
        for created in
            ["", "0001-01-01T00:00:00Z", "1970-01-01T00:00:00Z", "1980-01-01T00:00:01Z", "2031-01-01T00:00:00Z"]
        {
            assert_eq!(date_ms(&json!({"created": created})), None, "{created}");
        }
        assert_eq!(date_ms(&json!({"config": {"Labels": {"org.opencontainers.image.created": DATE}}})), None);
    }
}
