//! The name of an image and whether it can be pulled, in the words that every front end uses.

pub use domain::reference::image_name;
use proto::admin::{Deployment, ImageTransfer};

use crate::units;

/// Ordered from best to worst. An image has the state of its worst part. `Display` gives the value of the
/// `availability` fields.
#[derive(Clone, Copy, Debug, derive_more::Display, PartialEq, Eq, PartialOrd, Ord)]
#[display(rename_all = "snake_case")]
pub enum ImageState {
    Available,
    /// The rest is fetched from another registry when a client asks for it.
    PartlyCached,
    /// It was pushed without some parts, and its policy accepts that.
    Sparse,
    /// The repository lacks a platform or layer.
    MissingLayers,
    /// No region can serve one of its blobs.
    Unavailable,
}

impl ImageState {
    pub fn from_code(code: &str) -> ImageState {
        match code {
            "" | "available" => ImageState::Available,
            "partly_cached" => ImageState::PartlyCached,
            "sparse" => ImageState::Sparse,
            "missing_layers" => ImageState::MissingLayers,
            _ => ImageState::Unavailable,
        }
    }

    /// For a region that has all that the cluster stores of the image.
    pub fn label(self) -> &'static str {
        match self {
            ImageState::Available => "Complete",
            ImageState::PartlyCached => "Partly cached",
            ImageState::Sparse | ImageState::MissingLayers => "Missing layers",
            ImageState::Unavailable => "Unavailable",
        }
    }

    /// Why the image is not complete.
    pub fn reason(self) -> Option<&'static str> {
        Some(match self {
            ImageState::Available => return None,
            ImageState::PartlyCached => "this is a partial copy, and a pull fetches the rest from the other registry",
            ImageState::Sparse => "it was pushed without some platforms or layers, which its policy accepts",
            ImageState::MissingLayers => "a platform or layer is not in the repository",
            ImageState::Unavailable => "no region can serve some of its blobs",
        })
    }

    /// True if pulls fail, and not on purpose.
    pub fn is_broken(self) -> bool {
        self >= ImageState::MissingLayers
    }
}

/// The end of a progress line, such as `, 25.0 MB/s, 3 min left`. Empty without an estimate.
pub fn transfer_estimate(transfer: Option<ImageTransfer>) -> String {
    let Some(ImageTransfer { bytes_per_second, eta_ms: Some(eta_ms), .. }) = transfer else { return String::new() };
    format!(", {}, {} left", units::rate(bytes_per_second as f64), units::duration_ms(eta_ms.max(1000)))
}

/// The mark of an image in a listing, from the fields `blocked` and `partly_blocked`.
pub fn block_label(reason: &str, is_partial: bool) -> Option<&'static str> {
    if reason.is_empty() { is_partial.then_some("Partly blocked") } else { Some("Blocked") }
}

/// The mark of a deployed image in a listing, such as `deployed at prod-eu, prod-us and others`.
pub fn summarize_deployments(deployed: &[Deployment]) -> Option<String> {
    const NAMED_MAX: usize = 2;
    let is_current = deployed.first()?.protected_for_ms.is_none();
    let alike = deployed.iter().filter(|it| it.protected_for_ms.is_none() == is_current);
    let names = Vec::from_iter(alike.map(|it| it.reporter.as_str()));
    let state = if is_current { "deployed" } else { "formerly deployed" };
    let others = if names.len() > NAMED_MAX { " and others" } else { "" };
    Some(format!("{state} at {}{others}", names[..names.len().min(NAMED_MAX)].join(", ")))
}

/// Says where an image runs. Empty if no reporter protects it.
pub fn describe_deployments(deployed: &[Deployment]) -> String {
    let describe = |it: &Deployment| match it.protected_for_ms {
        Some(ms) => format!("formerly {} (protected for {})", it.reporter, units::duration_ms(ms)),
        None => it.reporter.clone(),
    };
    Vec::from_iter(deployed.iter().map(describe)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_names_former_reporters_only_if_no_current_one_lists_the_image() {
        let at = |reporter: &str, protected_for_ms| Deployment { reporter: reporter.to_owned(), protected_for_ms };
        let all = [at("a", None), at("b", None), at("c", None), at("d", Some(1))];
        assert_eq!(summarize_deployments(&all).unwrap(), "deployed at a, b and others");
        assert_eq!(summarize_deployments(&all[2..]).unwrap(), "deployed at c");
        assert_eq!(summarize_deployments(&all[3..]).unwrap(), "formerly deployed at d");
        assert_eq!(summarize_deployments(&[]), None);
    }
}
