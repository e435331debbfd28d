//! Refusals that concern upstreams, imports, mirrors, schema 1 manifests and network grants.

use crate::rows::RemoteKind;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RemoteRefusal {
    #[error("{0} not found; `cluster-cli {0} list` shows the existing ones")]
    NotFound(RemoteKind),
    /// The compare-and-set on `changed` failed.
    #[error("the {0} already exists or was changed concurrently; check it with `cluster-cli {0} list`")]
    Conflict(RemoteKind),
    #[error("invalid name: use at most 128 lower-case letters and digits, separated by `-`, `_`, `.` or `:`")]
    InvalidName,
    #[error("invalid repository filter: use at most 128 lower-case letters, digits, `-`, `_`, `.`, `/`, `*` and `?`")]
    InvalidFilter,
    #[error("invalid prefix: use a repository path such as `team/app`")]
    InvalidPrefix,
    #[error("a cache's size and age limits must be greater than zero; omit a limit to turn it off")]
    ZeroLimit,
    #[error("the prefix overlaps `{prefix}` of upstream `{upstream}`; choose another prefix")]
    PrefixOverlap { upstream: String, prefix: String },
    #[error(
        "the prefix already contains the repository `{repository}`; choose another prefix, or delete the repository \
         and purge its trash"
    )]
    PrefixInUse { repository: String },
    #[error("an upstream's prefix cannot be changed; remove the upstream and add it again")]
    PrefixChanged,
    #[error("the cached images under `{prefix}` are still being deleted; retry when that has finished")]
    Purging { prefix: String },
    #[error("`{prefix}` is a read-only pull-through cache of upstream `{upstream}`; push to another prefix")]
    CacheReadOnly { upstream: String, prefix: String },
    #[error(
        "the repository is read-only while import `{job}` copies it; use the source registry, or run `cluster-cli \
         import cutover {job}`"
    )]
    ImportReadOnly { job: String },
    /// An ingest names a repository or a command that its upstream or job does not cover.
    #[error("the repository does not belong to this upstream or import; check its prefix and filters")]
    OutOfScope,
    /// The worker must stop and read the row again.
    #[error("the job was paused, changed or taken over by another node")]
    StaleClaim,
    #[error("the import has finished; start a new one with `cluster-cli import start`")]
    Finished,
    #[error("the import is not in the cutover phase; run `cluster-cli import cutover` first")]
    NotCutOver,
    #[error("tag `{tag}` was set in this registry, so the import leaves it unchanged")]
    TagConflict { tag: String },
    #[error("tag `{tag}` was deleted in this registry, so the import does not restore it")]
    TagDeleted { tag: String },
    #[error("the manifest or repository was deleted in this registry, so the import does not restore it")]
    Deleted,
    #[error(
        "schema 1 manifests are not accepted in `{repository}`; use a schema 2 or OCI image, or run `cluster-cli \
         policy set {repository} --schema1 accept`"
    )]
    Schema1 { repository: String },
    #[error("a grant to a network can only allow `pull`; grant other permissions to an account")]
    NetworkGrant,
}
