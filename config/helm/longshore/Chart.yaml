apiVersion: v2
name: longshore
description: One region of Longshore, a geo-replicated OCI container registry
type: application
version: 0.1.0
appVersion: "0.1.0"
keywords: [oci, registry, replication]
