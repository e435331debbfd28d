# The configuration of the image that .ci/release builds. Keep it in line with the Containerfile.
(env.SOURCE_DATE_EPOCH | tonumber | todate) as $created | {
  $created,
  $architecture,
  os: "linux",
  config: {
    Entrypoint: ["/usr/bin/longshore-node"],
    Env: ["PATH=/usr/bin", "HOME=/var/lib/longshore", "LONGSHORE_STORAGE_DATA=/var/lib/longshore"],
    ExposedPorts: {"5000/tcp": {}, "5100/tcp": {}, "7000/tcp": {}},
    Labels: {
      "org.opencontainers.image.licenses": "Apache-2.0",
      "org.opencontainers.image.revision": env.SOURCE_COMMIT,
      "org.opencontainers.image.title": "Longshore",
      "org.opencontainers.image.version": $version
    },
    User: "65532:65532",
    Volumes: {"/var/lib/longshore": {}},
    WorkingDir: "/var/lib/longshore"
  },
  rootfs: {type: "layers", diff_ids: [$diff_id]},
  history: [{$created, created_by: ".ci/release"}]
}
