"""Images with random layers, for tests/clients/slow-link.

slow_link.py layout MIB               writes an image with one layer as an OCI archive to standard output
slow_link.py push MIB HOST:PORT       pushes such an image, and prints the longest wait for a response
slow_link.py docker KIB LAYERS NAME   writes an archive for `docker load` to standard output
"""

import hashlib
import http.client
import io
import json
import os
import sys
import tarfile
import time

MANIFEST = "application/vnd.oci.image.manifest.v1+json"
# As often as containerd sends a request that is answered with 429.
ATTEMPTS = 6


def digest(content):
    return "sha256:" + hashlib.sha256(content).hexdigest()


def describe(media_type, content):
    return {"mediaType": media_type, "digest": digest(content), "size": len(content)}


def image(mebibytes):
    layer = b"".join(os.urandom(1 << 20) for _ in range(mebibytes))
    rootfs = {"type": "layers", "diff_ids": [digest(layer)]}
    config = json.dumps({"architecture": "amd64", "os": "linux", "rootfs": rootfs}).encode()
    manifest = {
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": describe("application/vnd.oci.image.config.v1+json", config),
        "layers": [describe("application/vnd.oci.image.layer.v1.tar+gzip", layer)],
    }
    return [config, layer], json.dumps(manifest).encode()


def write_layout(blobs, manifest):
    index = {"schemaVersion": 2, "manifests": [describe(MANIFEST, manifest)]}
    files = {"oci-layout": b'{"imageLayoutVersion":"1.0.0"}', "index.json": json.dumps(index).encode()}
    files.update({"blobs/" + digest(content).replace(":", "/"): content for content in [*blobs, manifest]})
    write_tar(sys.stdout.buffer, files)


def write_tar(output, files):
    with tarfile.open(fileobj=output, mode="w|") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))


def write_docker_archive(kibibytes, count, name):
    layers = {}
    for number in range(count):
        layer = io.BytesIO()
        write_tar(layer, {f"payload-{number}": os.urandom(kibibytes << 10)})
        layers[f"{number}.tar"] = layer.getvalue()
    rootfs = {"type": "layers", "diff_ids": [digest(layer) for layer in layers.values()]}
    config = json.dumps({"architecture": "amd64", "os": "linux", "rootfs": rootfs}).encode()
    manifest = json.dumps([{"Config": "config.json", "RepoTags": [name], "Layers": list(layers)}]).encode()
    write_tar(sys.stdout.buffer, {"config.json": config, "manifest.json": manifest, **layers})


def push(blobs, manifest, address):
    waits = []

    def send(method, path, body, media_type="application/octet-stream"):
        connection = http.client.HTTPConnection(address, timeout=3600)
        connection.request(method, path, body, {"Content-Type": media_type})
        sent = time.monotonic()
        response = connection.getresponse()
        waits.append(time.monotonic() - sent)
        text = response.read()
        if response.status not in (201, 202, 429):
            sys.exit(f"{method} {path}: {response.status} {text.decode()}")
        return response

    began = time.monotonic()
    for blob in blobs:
        location = send("POST", "/v2/slow/plain/blobs/uploads/", b"").headers["Location"]
        send("PUT", f"{location}?digest={digest(blob)}", blob)
    for attempt in range(1, ATTEMPTS + 1):
        if send("PUT", "/v2/slow/plain/manifests/v1", manifest, MANIFEST).status == 201:
            took = time.monotonic() - began
            print(f"plain client: {took:.0f} s, manifest sent {attempt} time(s), longest wait {max(waits):.1f} s")
            return
    sys.exit("the manifest was never accepted")


if __name__ == "__main__":
    size = int(sys.argv[2])
    if sys.argv[1] == "docker":
        write_docker_archive(size, int(sys.argv[3]), sys.argv[4])
    elif sys.argv[1] == "layout":
        write_layout(*image(size))
    else:
        push(*image(size), sys.argv[3])
