//! The providers' own regions, by which their routing policies identify a location.

use domain::Coordinates;
use health::cloud_regions::{AWS, GOOGLE, Place};

use super::args::Provider;

pub(super) fn names(provider: Provider) -> impl Iterator<Item = &'static str> {
    table(provider).iter().map(|region| region.0)
}

pub(super) fn nearest(provider: Provider, location: Coordinates) -> Option<&'static str> {
    let [latitude, longitude] =
        [location.latitude_micros, location.longitude_micros].map(|micros| (f64::from(micros) / 1e6).to_radians());
    // The cosine of the great-circle angle, which grows as the distance shrinks.
    let closeness = |region: &Place| {
        let (sine, cosine) = region.1.to_radians().sin_cos();
        latitude.sin() * sine + latitude.cos() * cosine * (longitude - region.2.to_radians()).cos()
    };
    table(provider).iter().max_by(|left, right| closeness(left).total_cmp(&closeness(right))).map(|region| region.0)
}

fn table(provider: Provider) -> &'static [Place] {
    match provider {
        Provider::Route53 => AWS,
        Provider::Google => GOOGLE,
    }
}
