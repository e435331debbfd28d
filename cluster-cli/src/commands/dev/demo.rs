//! `dev --demo`: pushes generated images to different regions, and pulls each from all other members.

mod image;

use std::path::Path;

use bytes::Bytes;
use itertools::Itertools as _;
use tokio::time::Instant;

use self::image::Image;
use super::DATA_HINT;
use super::login::USERNAME;
use super::plan::MemberPlan;
use crate::Failure;
use crate::commands::bench::http::{Client, LOG_HINT};
use crate::commands::bench::requests::{MANIFEST_MEDIA_TYPE, push_bytes, put_manifest};
use crate::commands::bench::target::Target;
use crate::output::{outln, units};

/// Each repository, and the size of the file in its image.
const IMAGES: [(&str, usize); 3] = [("demo/web", 2_000_000), ("demo/api", 4_000_000), ("demo/worker", 8_000_000)];
const TAG: &str = "v1";

pub(super) async fn run(members: &[&MemberPlan], password_file: Option<&Path>) -> Result<(), Failure> {
    let read = |path| std::fs::read_to_string(path).map_err(|error| Failure::io("read", path, &error, DATA_HINT));
    let password = password_file.map(read).transpose()?;
    let origins = members.iter().unique_by(|member| member.region).cycle();
    outln!("\nDemo:");
    for ((repository, file_bytes), origin) in IMAGES.into_iter().zip(origins) {
        let image = Image::generate(repository, file_bytes);
        let client = |member| connect(member, repository, password.as_deref());
        let started = Instant::now();
        push(client(origin), repository, &image).await?;
        let size = units::bytes(image.size());
        outln!("  pushed {repository}:{TAG} ({size}) to {} in {} ms", origin.name, started.elapsed().as_millis());
        for member in members.iter().filter(|member| member.name != origin.name || members.len() == 1) {
            let started = Instant::now();
            pull(client(member), repository, &image).await?;
            outln!("    pulled it from {} in {} ms", member.name, started.elapsed().as_millis());
        }
    }
    outln!("Every pull returned the bytes that were pushed. The console shows these images.");
    Ok(())
}

fn connect(member: &MemberPlan, repository: &str, password: Option<&str>) -> Client {
    Client::new(Target {
        authority: member.registry_address(),
        is_https: false,
        authorization: password.map(|password| credentials::basic_auth_header(USERNAME, password.trim())),
        repository: repository.to_owned(),
        tls: None,
    })
}

async fn push(mut client: Client, repository: &str, image: &Image) -> Result<(), Failure> {
    for blob in &image.blobs {
        push_bytes(&mut client, repository, blob.bytes.clone()).await?;
    }
    put_manifest(&mut client, repository, TAG, image.manifest.clone()).await
}

async fn pull(mut client: Client, repository: &str, image: &Image) -> Result<(), Failure> {
    verify(&mut client, &format!("/v2/{repository}/manifests/{TAG}"), &image.manifest).await?;
    for blob in &image.blobs {
        verify(&mut client, &format!("/v2/{repository}/blobs/{}", blob.digest), &blob.bytes).await?;
    }
    Ok(())
}

/// Downloads `path`, and fails unless it has exactly the `expected` bytes.
async fn verify(client: &mut Client, path: &str, expected: &[u8]) -> Result<(), Failure> {
    let mut remaining = Some(expected);
    let compare = |chunk: &Bytes| remaining = remaining.and_then(|rest| rest.strip_prefix(&chunk[..]));
    client.get(path, &[("accept", MANIFEST_MEDIA_TYPE)], compare).await?;
    match remaining {
        Some([]) => Ok(()),
        _ => Err(Failure::failed(format!("GET {path} did not return the bytes that were pushed"), LOG_HINT)),
    }
}
