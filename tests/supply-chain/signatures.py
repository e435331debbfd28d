"""Checks both gates in three regions, with signatures that cosign 2 and 3 make. Fulcio and Rekor are mocks."""

import copy
import hashlib
import itertools
import json
import os
import signal
import tomllib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from local_cluster import (
    DEADLINE_S,
    ROOT,
    Check,
    add_region,
    cli,
    main,
    processes,
    run,
    until,
)
from signatures_mock import Json, Sigstore, canonical, encode, id_token, openssl

HOSTS = {"paris": "127.0.0.1:5000", "tokyo": "127.0.0.2:5000", "virginia": "127.0.0.3:5000"}
ISSUER = "https://ci.test"
IDENTITY = "https://ci.test/team/app"
MANIFEST = "application/vnd.oci.image.manifest.v1+json"
FORMS = ("bundle", "tag", "referrer")
OFFLINE = ("--signing-config=no-services.json", "--trusted-root=empty-root.json")
secrets: dict[str, str] = {}
mocks: dict[str, Sigstore] = {}
numbers = itertools.count()


@dataclass(frozen=True)
class Image:
    repository: str
    manifest: bytes
    blobs: tuple[bytes, ...]

    @property
    def digest(self) -> str:
        return digest(self.manifest)

    @property
    def reference(self) -> str:
        return f"{HOSTS['paris']}/{self.repository}@{self.digest}"

    @property
    def signature_tag(self) -> str:
        return self.digest.replace(":", "-") + ".sig"


@dataclass(frozen=True)
class Response:
    status: int
    body: bytes
    is_stale: bool


def digest(content: bytes) -> str:
    return "sha256:" + hashlib.sha256(content).hexdigest()


def descriptor(media_type: str, content: bytes) -> Json:
    return {"mediaType": media_type, "digest": digest(content), "size": len(content)}


def login(account: str) -> str:
    return encode(f"{account}:{secrets[account]}".encode())


def send(method: str, path: str, body: bytes = b"", region: str = "paris", account: str = "ci") -> Response:
    media_type = MANIFEST if "/manifests/" in path else "application/octet-stream"
    connection = HTTPConnection(HOSTS[region], timeout=DEADLINE_S)
    try:
        headers = {"Authorization": f"Basic {login(account)}", "Content-Type": media_type}
        connection.request(method, f"/v2/{path}", body, headers)
        response = connection.getresponse()
        return Response(response.status, response.read(), "stale" in response.getheader("Warning", ""))
    finally:
        connection.close()


def expect(status: int, method: str, path: str, body: bytes = b"") -> bytes:
    response = send(method, path, body)
    assert response.status == status, (method, path, response)
    return response.body


def push(image: Image, reference: str = "") -> Image:
    for blob in image.blobs:
        expect(201, "POST", f"{image.repository}/blobs/uploads/?digest={digest(blob)}", blob)
    expect(201, "PUT", f"{image.repository}/manifests/{reference or image.digest}", image.manifest)
    return image


def build(repository: str, **fields: object) -> Image:
    layer = f"layer {next(numbers)}".encode().ljust(1024, b"\0")
    config = canonical(
        {"os": "linux", "architecture": "amd64", "rootfs": {"type": "layers", "diff_ids": [digest(layer)]}}
    )
    manifest = {
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": descriptor("application/vnd.oci.image.config.v1+json", config),
        "layers": [descriptor("application/vnd.oci.image.layer.v1.tar", layer)],
    }
    return Image(repository, canonical(manifest | fields), (config, layer))


def new_image(prefix: str) -> Image:
    return push(build(f"{prefix}/app{next(numbers)}"))


def is_promoted(image: Image) -> bool:
    """Moves a gated tag, in another region than the one that received the signature."""
    response = send("PUT", f"{image.repository}/manifests/prod", image.manifest, region="tokyo")
    assert response.status == 201 or (response.status == 403 and b"DENIED" in response.body), response
    return response.status == 201


def pull(image: Image, reference: str = "", method: str = "GET") -> Response:
    return send(method, f"{image.repository}/manifests/{reference or image.digest}", region="tokyo", account="runtime")


def sign(image: Image, form: str, *flags: str) -> Image:
    commands = {
        "bundle": ["cosign", "sign"],
        "tag": ["cosign2", "sign"],
        "referrer": ["env", "COSIGN_EXPERIMENTAL=1", "cosign2", "sign", "--registry-referrers-mode=oci-1-1"],
    }
    run(*commands[form], "--yes", *flags, image.reference)
    return image


def sign_with_key(image: Image, form: str, key: str = "release") -> Image:
    return sign(image, form, f"--key={key}.key", *(OFFLINE if form == "bundle" else ["--tlog-upload=false"]))


def sign_keyless(
    image: Image, form: str, issuer: str = ISSUER, identity: str = IDENTITY, mock: str = "trusted"
) -> Image:
    sigstore = mocks[mock]
    flags = ["--oidc-disable-ambient-providers", f"--identity-token={id_token(issuer, identity)}"]
    if form == "bundle":
        return sign(image, form, *flags, f"--signing-config={sigstore.config}", f"--trusted-root={sigstore.root}")
    os.environ["SIGSTORE_CT_LOG_PUBLIC_KEY_FILE"] = str(sigstore.ct.public)
    return sign(image, form, *flags, f"--fulcio-url={sigstore.url}", f"--rekor-url={sigstore.url}")


def signature_reference(image: Image, form: str) -> str:
    if form == "tag":
        return image.signature_tag
    (referrer,) = json.loads(expect(200, "GET", f"{image.repository}/referrers/{image.digest}"))["manifests"]
    return str(referrer["digest"])


def signature_of(image: Image, form: str) -> tuple[Json, bytes]:
    """The manifest and the only layer of the image's only signature."""
    manifest = json.loads(expect(200, "GET", f"{image.repository}/manifests/{signature_reference(image, form)}"))
    (layer,) = manifest["layers"]
    return manifest, expect(200, "GET", f"{image.repository}/blobs/{layer['digest']}")


def attach(image: Image, form: str, manifest: Json, layer: bytes) -> Image:
    """Pushes `layer` as a signature of `image`, with the types and annotations of `manifest`."""
    manifest = copy.deepcopy(manifest)
    manifest["config"] = descriptor(manifest["config"]["mediaType"], b"{}")
    manifest["layers"][0].update(digest=digest(layer), size=len(layer))
    if form != "tag":
        manifest["subject"] = descriptor(MANIFEST, image.manifest)
    push(Image(image.repository, canonical(manifest), (b"{}", layer)), image.signature_tag if form == "tag" else "")
    return image


def attached_kinds(image: Image) -> list[str]:
    return list(json.loads(cli(f"image show {image.repository}@{image.digest} --json").stdout)["image"]["attached"])


def add_key_signer(name: str) -> None:
    cli(f"signer create {name} --key-file {name}.pub")
    cli(f"gate set {name} --tags 'prod*' --signed-by {name}")


def cluster_starts_with_signers_and_gates() -> None:
    for number, region in enumerate(HOSTS, 1):
        add_region(number, region, 'raft.profile = "lan"')
    for account in ("ci", "runtime"):
        secrets[account] = cli(f"robot create {account}").stdout.strip()
    for prefix in ("release", "keyless", "staging", "p384", "rsa", "ed25519", "live"):
        cli(f"grant ci push {prefix}")
    Path(".docker").mkdir()
    auths = {host: {"auth": login("ci")} for host in HOSTS.values()}
    Path(".docker/config.json").write_bytes(canonical({"auths": auths}))
    os.environ["COSIGN_PASSWORD"] = ""
    run("cosign", "signing-config", "create", "--out=no-services.json")
    run("cosign", "trusted-root", "create", "--out=empty-root.json")
    for key in ("release", "other"):
        run("cosign", "generate-key-pair", f"--output-key-prefix={key}")
    add_key_signer("release")
    mocks.update((name, Sigstore(Path(name))) for name in ("trusted", "untrusted"))
    cli(f"signer create keyless --issuer {ISSUER} --identity '{ISSUER}/team/*' --trusted-root {mocks['trusted'].root}")
    cli("gate set keyless --tags 'prod*' --signed-by keyless")


def each_form_promotes_at_once_in_another_region() -> None:
    for form in FORMS:
        image = new_image("release")
        assert not is_promoted(image), form
        assert not is_promoted(sign_with_key(image, form, "other")), form
        assert is_promoted(sign_with_key(image, form)), form
        assert is_promoted(sign_keyless(new_image("keyless"), form)), form


def imported_keys_of_each_type_are_verified() -> None:
    for name, options in {
        "p384": ["EC", "-pkeyopt", "ec_paramgen_curve:P-384"],
        "rsa": ["RSA", "-pkeyopt", "rsa_keygen_bits:2048"],
        "ed25519": ["ED25519"],
    }.items():
        openssl("genpkey", "-algorithm", *options, "-out", f"{name}.pem")
        run("cosign", "import-key-pair", f"--key={name}.pem", f"--output-key-prefix={name}")
        add_key_signer(name)
        assert is_promoted(sign_with_key(new_image(name), "tag", name)), name
        # With a signing configuration, cosign 3.0 rejects its own Ed25519 signature.
        flags = ["--use-signing-config=false", "--tlog-upload=false"] if name == "ed25519" else OFFLINE
        assert is_promoted(sign(new_image(name), "bundle", f"--key={name}.key", *flags)), name


def oras_promotes_an_image_with_its_signature() -> None:
    def promote(image: Image, code: int) -> str:
        target = f"{HOSTS['virginia']}/release/copy:prod"
        return run(
            "oras", "cp", "-r", "--from-plain-http", "--to-plain-http", image.reference, target, code=code
        ).stderr

    image = new_image("staging")
    assert "denied" in promote(image, 1).lower()
    assert "denied" in promote(sign_with_key(image, "tag"), 1).lower()
    promote(sign_with_key(image, "bundle"), 0)
    assert expect(200, "GET", "release/copy/manifests/prod") == image.manifest


def signature_of_another_image_is_refused() -> None:
    for form in ("bundle", "tag"):
        for prefix, signer in (("release", sign_with_key), ("keyless", sign_keyless)):
            signature = signature_of(signer(new_image(prefix), form), form)
            assert not is_promoted(attach(new_image(prefix), form, *signature)), (prefix, form)


def another_issuer_identity_or_root_is_refused() -> None:
    for form in ("bundle", "tag"):
        image = new_image("keyless")
        sign_keyless(image, form, issuer=f"{ISSUER}.example")
        sign_keyless(image, form, identity=f"{ISSUER}/other/{IDENTITY}")
        sign_keyless(image, form, mock="untrusted")
        sign_with_key(image, form)
        assert not is_promoted(image), form
        assert is_promoted(sign_keyless(image, form)), form


def attestation_is_not_a_signature() -> None:
    image = new_image("release")
    Path("vex.json").write_bytes(canonical({"@context": "https://openvex.dev/ns/v0.2.0", "statements": []}))
    attest = ["attest", "--yes", "--key=release.key", "--type=openvex", "--predicate=vex.json"]
    run("cosign", *attest, *OFFLINE, image.reference)
    run("cosign2", *attest, "--tlog-upload=false", image.reference)
    assert not is_promoted(image)
    until("the bundle to be read", lambda: attached_kinds(image) != ["artifact", "attestation"])
    assert attached_kinds(image) == ["attestation"]


def other_values(value: Any) -> list[Any]:
    """Values that differ as little as possible, so that most of them still parse."""
    if isinstance(value, int):
        return [value + 1]
    if value.isdigit():
        return [str(int(value) + 1)]
    middle = len(value) // 2
    return [value[:middle] + ("b" if value[middle] == "a" else "a") + value[middle + 1 :], ""]


def alterations(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """Copies of a JSON value in which one field is changed, removed or repeated, each with a description."""
    if isinstance(value, dict):
        for name, field in value.items():
            yield f"{path}/{name} removed", {other: value[other] for other in value if other != name}
            yield from ((what, value | {name: altered}) for what, altered in alterations(field, f"{path}/{name}"))
    elif isinstance(value, list):
        yield f"{path} repeated", value * 2
        yield from ((what, [altered, *value[1:]]) for what, altered in alterations(value[0], f"{path}/0"))
    else:
        yield from ((f"{path} = {str(other)[:20]!r}", other) for other in other_values(value))


def compare_with_cosign(image: Image, *trust: str) -> None:
    manifest, layer = signature_of(image, "bundle")
    bundles = [("unaltered", json.loads(layer)), *alterations(json.loads(layer))]

    def is_accepted(number: int) -> bool:
        what, bundle = bundles[number]
        altered = push(replace(image, repository=f"{image.repository}/{number}"))
        if not is_promoted(attach(altered, "bundle", manifest, canonical(bundle))):
            return False
        verified = run("cosign", "verify", *trust, altered.reference, code=None)
        assert verified.returncode == 0, f"{what}: {verified.stderr}"
        return True

    with ThreadPoolExecutor(8) as pool:
        accepted = list(pool.map(is_accepted, range(len(bundles))))
    assert accepted[0] and sum(accepted) < len(bundles) / 2, accepted


def altered_bundle_that_cosign_refuses_is_refused() -> None:
    root = f"--trusted-root={mocks['trusted'].root}"
    config = f"--signing-config={mocks['trusted'].config}"
    with_key = sign(new_image("release"), "bundle", "--key=release.key", config, root)
    keyless = sign_keyless(new_image("keyless"), "bundle")
    # Verification needs no service.
    for sigstore in mocks.values():
        sigstore.stop()
    compare_with_cosign(with_key, root, "--key=release.pub", "--insecure-ignore-tlog")
    compare_with_cosign(keyless, root, f"--certificate-identity={IDENTITY}", f"--certificate-oidc-issuer={ISSUER}")


def programs_use_neither_aws_lc_nor_openssl() -> None:
    locked = {package["name"] for package in tomllib.loads((ROOT / "Cargo.lock").read_text())["package"]}
    assert "sigstore-verify" in locked
    assert not locked & {"aws-lc-rs", "aws-lc-sys", "aws-lc-fips-sys", "openssl", "openssl-sys"}


def pull_gate_allows_signing_and_refuses_a_disguised_image() -> None:
    cli("grant ci push,bypass live")
    cli("grant runtime pull live")
    cli("gate set live --tags 'prod*' --signed-by release --pulls")
    unsigned = new_image("live")
    until("the pull gate", lambda: pull(unsigned).status == 403)
    assert pull(unsigned, method="HEAD").status == 200
    for form in FORMS:
        image = sign_with_key(new_image("live"), form)
        assert pull(image).status == 200, form
        # An admission controller reads the signature with the permission to pull.
        assert pull(image, signature_reference(image, form)).status == 200, form
    image = sign_with_key(new_image("live"), "bundle")
    manifest, _ = signature_of(image, "bundle")
    labels = {name: manifest[name] for name in ("subject", "artifactType", "annotations")}
    disguised = push(build(image.repository, **labels), image.signature_tag)
    assert pull(disguised).status == pull(disguised, image.signature_tag).status == 403
    assert not is_promoted(disguised)


def partitioned_region_serves_only_approved_images() -> None:
    unsigned = new_image("live")
    approved = sign_with_key(new_image("live"), "bundle")
    assert is_promoted(approved)
    others = [processes["paris"], processes["virginia"]]
    for process in others:
        process.send_signal(signal.SIGSTOP)
    try:
        until("tokyo to lose the quorum", lambda: pull(approved, "prod").is_stale)
        assert pull(approved, "prod").status == pull(approved).status == 200
        assert pull(unsigned).status == 403
    finally:
        for process in others:
            process.send_signal(signal.SIGCONT)


CHECKS: list[Check] = [
    cluster_starts_with_signers_and_gates,
    each_form_promotes_at_once_in_another_region,
    imported_keys_of_each_type_are_verified,
    oras_promotes_an_image_with_its_signature,
    signature_of_another_image_is_refused,
    another_issuer_identity_or_root_is_refused,
    attestation_is_not_a_signature,
    altered_bundle_that_cosign_refuses_is_refused,
    programs_use_neither_aws_lc_nor_openssl,
    pull_gate_allows_signing_and_refuses_a_disguised_image,
    partitioned_region_serves_only_approved_images,
]

if __name__ == "__main__":
    main(("signatures", check) for check in CHECKS)
