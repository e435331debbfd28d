//! A pull gate over a cache, in whatever state the other operations have left the cluster.

use http::Method;
use tests::client::HttpRequest;
use tests::signing::{Form, SigningKey};
use tests::source_registry::SourceRegistry;

use crate::artifact::Artifact;
use crate::world::{Rule, Step, Stop, World, require};

const REMOTE_NAME: &str = "base/app";
const EXIT_REFUSED: i32 = 4;

/// The cache and its gate exist only during this step, so the model need not know them.
pub(super) async fn sign_upstream(world: &mut World) -> Step {
    let name = format!("gated-{:x}", world.random.next());
    let repository = format!("{name}/{REMOTE_NAME}");
    require(!world.model.metadata.policies.names("quota") && !world.serving(&repository).is_empty())?;
    let member = world.pick(world.running())?;
    let form = world.pick(Form::ALL)?;
    let upstream = SourceRegistry::in_memory().await;
    let index = Artifact::index(world.random.next());
    index.publish(&upstream, REMOTE_NAME, "v1").await;
    let key = SigningKey::generate();
    let file = world.testbed.cluster.directory().join("signer.pub");
    std::fs::write(file, key.public_pem()).expect("the test directory is writable");
    let add = format!("upstream create {name} --negative-ttl 0s --url {} {}", upstream.url(), upstream.allow_flags());
    run(world, &add).await?;
    run(world, &format!("signer create {name} --key-file signer.pub")).await?;
    run(world, &format!("gate set {name} --signed-by {name} --pulls")).await?;

    let check = async |world: &World| compare(world, member, &repository, &index, (403, EXIT_REFUSED)).await;
    world.expect(Rule::NoSurprise, "pulls and `gate check` refuse an unsigned upstream image", check).await;
    world.testbed.note(format!("# sign {} upstream: {form:?}", index.label));
    let signature = key.sign(&index.manifest, form);
    upstream.push_image(REMOTE_NAME, &signature.reference, &signature.image).await;
    let check = async |world: &World| compare(world, member, &repository, &index, (200, 0)).await;
    world.expect(Rule::NoSurprise, "pulls and `gate check` accept an image that was signed upstream", check).await;

    run(world, &format!("gate remove {name} --yes")).await?;
    run(world, &format!("upstream remove {name} --yes")).await
}

async fn run(world: &World, command: &str) -> Step {
    let output = world.command(command).await?;
    if output.is_ok() { Ok(()) } else { Err(Stop::Inconclusive(format!("{command}: {}", output.text))) }
}

/// `expected` is the status of a pull and the exit code of the check, for the index and for one platform.
async fn compare(
    world: &World,
    member: usize,
    repository: &str,
    index: &Artifact,
    expected: (u16, i32),
) -> Result<(), String> {
    for (separator, reference) in [(':', "v1"), ('@', index.images[0].manifest.digest.as_str())] {
        let request = HttpRequest::new(Method::GET, format!("/v2/{repository}/manifests/{reference}"));
        let response = world.testbed.cluster.at(member).send(request).await.map_err(|error| format!("{error:?}"))?;
        // A check would fetch what the pull must obtain by itself.
        if response.status.as_u16() != expected.0 {
            return Err(format!("{reference} in {}: {}", world.name(member), response.text()));
        }
        let output = world.query(&format!("gate check {repository}{separator}{reference}")).await;
        if output.code != expected.1 {
            return Err(format!("a pull gets {}, but the check says: {}", response.status, output.text));
        }
    }
    Ok(())
}
