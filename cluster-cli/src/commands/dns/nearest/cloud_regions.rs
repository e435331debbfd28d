//! The providers' own regions, by which their routing policies identify a location.

use domain::Coordinates;

use super::args::Provider;

/// A name, with the approximate latitude and longitude of its city.
type CloudRegion = (&'static str, f64, f64);

pub(super) fn names(provider: Provider) -> impl Iterator<Item = &'static str> {
    table(provider).iter().map(|region| region.0)
}

pub(super) fn nearest(provider: Provider, location: Coordinates) -> Option<&'static str> {
    let [latitude, longitude] =
        [location.latitude_micros, location.longitude_micros].map(|micros| (f64::from(micros) / 1e6).to_radians());
    // The cosine of the great-circle angle, which grows as the distance shrinks.
    let closeness = |region: &CloudRegion| {
        let (sine, cosine) = region.1.to_radians().sin_cos();
        latitude.sin() * sine + latitude.cos() * cosine * (longitude - region.2.to_radians()).cos()
    };
    table(provider).iter().max_by(|left, right| closeness(left).total_cmp(&closeness(right))).map(|region| region.0)
}

fn table(provider: Provider) -> &'static [CloudRegion] {
    match provider {
        Provider::Route53 => AWS,
        Provider::Google => GOOGLE,
    }
}

const AWS: &[CloudRegion] = &[
    ("af-south-1", -33.9, 18.4),
    ("ap-east-1", 22.3, 114.2),
    ("ap-east-2", 25.0, 121.6),
    ("ap-northeast-1", 35.7, 139.7),
    ("ap-northeast-2", 37.6, 127.0),
    ("ap-northeast-3", 34.7, 135.5),
    ("ap-south-1", 19.1, 72.9),
    ("ap-south-2", 17.4, 78.5),
    ("ap-southeast-1", 1.4, 103.8),
    ("ap-southeast-2", -33.9, 151.2),
    ("ap-southeast-3", -6.2, 106.8),
    ("ap-southeast-4", -37.8, 145.0),
    ("ap-southeast-5", 3.1, 101.7),
    ("ap-southeast-6", -36.8, 174.8),
    ("ap-southeast-7", 13.8, 100.5),
    ("ca-central-1", 45.5, -73.6),
    ("ca-west-1", 51.0, -114.1),
    ("eu-central-1", 50.1, 8.7),
    ("eu-central-2", 47.4, 8.5),
    ("eu-north-1", 59.3, 18.1),
    ("eu-south-1", 45.5, 9.2),
    ("eu-south-2", 41.6, -0.9),
    ("eu-west-1", 53.3, -6.3),
    ("eu-west-2", 51.5, -0.1),
    ("eu-west-3", 48.9, 2.4),
    ("il-central-1", 32.1, 34.8),
    ("me-central-1", 25.2, 55.3),
    ("me-south-1", 26.1, 50.6),
    ("mx-central-1", 20.6, -100.4),
    ("sa-east-1", -23.6, -46.6),
    ("us-east-1", 39.0, -77.5),
    ("us-east-2", 40.0, -83.0),
    ("us-west-1", 37.4, -122.0),
    ("us-west-2", 45.8, -119.7),
];

const GOOGLE: &[CloudRegion] = &[
    ("africa-south1", -26.2, 28.0),
    ("asia-east1", 24.1, 120.5),
    ("asia-east2", 22.3, 114.2),
    ("asia-northeast1", 35.7, 139.7),
    ("asia-northeast2", 34.7, 135.5),
    ("asia-northeast3", 37.6, 127.0),
    ("asia-south1", 19.1, 72.9),
    ("asia-south2", 28.6, 77.2),
    ("asia-southeast1", 1.4, 103.8),
    ("asia-southeast2", -6.2, 106.8),
    ("australia-southeast1", -33.9, 151.2),
    ("australia-southeast2", -37.8, 145.0),
    ("europe-central2", 52.2, 21.0),
    ("europe-north1", 60.6, 27.2),
    ("europe-north2", 59.3, 18.1),
    ("europe-southwest1", 40.4, -3.7),
    ("europe-west1", 50.5, 3.8),
    ("europe-west2", 51.5, -0.1),
    ("europe-west3", 50.1, 8.7),
    ("europe-west4", 53.4, 6.8),
    ("europe-west6", 47.4, 8.5),
    ("europe-west8", 45.5, 9.2),
    ("europe-west9", 48.9, 2.4),
    ("europe-west10", 52.5, 13.4),
    ("europe-west12", 45.1, 7.7),
    ("me-central1", 25.3, 51.5),
    ("me-west1", 32.1, 34.8),
    ("northamerica-northeast1", 45.5, -73.6),
    ("northamerica-northeast2", 43.7, -79.4),
    ("northamerica-south1", 20.6, -100.4),
    ("southamerica-east1", -23.6, -46.6),
    ("southamerica-west1", -33.4, -70.7),
    ("us-central1", 41.3, -95.9),
    ("us-east1", 33.2, -80.0),
    ("us-east4", 39.0, -77.5),
    ("us-east5", 40.0, -83.0),
    ("us-south1", 32.8, -96.8),
    ("us-west1", 45.6, -121.2),
    ("us-west2", 34.1, -118.2),
    ("us-west3", 40.8, -111.9),
    ("us-west4", 36.2, -115.1),
];
