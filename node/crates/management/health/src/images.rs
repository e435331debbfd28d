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

/// Says where an image runs. Empty if no reporter protects it.
pub fn describe_deployments(deployed: &[Deployment]) -> String {
    let describe = |it: &Deployment| match it.protected_for_ms {
        Some(ms) => format!("formerly {} (protected for {})", it.reporter, units::duration_ms(ms)),
        None => it.reporter.clone(),
    };
    Vec::from_iter(deployed.iter().map(describe)).join(", ")
}
