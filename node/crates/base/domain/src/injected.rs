//! Injected bugs for mutation testing: enabling one checks that the tests detect it.
//!
//! Product code calls [`is_active`] at each injection point. Without the `planted` feature the call is a constant
//! `false` and costs nothing. Only the simulations and `jepsen planted` enable the feature. `tests/tests/tidy`
//! limits the number of injection points.

/// Defines the `Bug` enum. Each variant's one-line doc comment is also its description at run time.
macro_rules! bugs {
    ($(#[doc = $about:literal] $name:ident,)+) => {
        /// A bug that tests can inject.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
        #[display(rename_all = "kebab-case")]
        pub enum Bug {
            $(#[doc = $about] $name,)+
        }

        impl Bug {
            pub const ALL: &[Bug] = &[$(Bug::$name,)+];

            /// A one-sentence description.
            pub fn about(self) -> &'static str {
                match self {
                    $(Bug::$name => $about.trim_ascii(),)+
                }
            }
        }
    };
}

bugs! {
    /// The leader counts an entry as replicated as soon as it is sent.
    AckBeforeQuorum,
    /// Log entries are acknowledged before they are synced to disk.
    AnswerBeforeSync,
    /// A vote is granted without being persisted.
    ForgetVotes,
    /// A restarted node votes while the leader's lease still depends on it not voting.
    ForgetPromise,
    /// A linearizable read skips the read index.
    ReadLocally,
    /// A leader's lease never expires, even after a partition or pause.
    KeepLease,
    /// A leader assumes that all voters use the same election timeout as it does.
    AssumeOwnTiming,
    /// A new leader does not wait for the read leases that earlier leaders granted.
    NewLeaderSkipsWait,
    /// A read lease is checked before a read, but not after it.
    LeaseCheckedOnlyBefore,
    /// A read lease that was valid on arrival is trusted until the next one arrives.
    LeaseCheckedAtRenewal,
    /// A read under a lease uses the applied index instead of the log's tail.
    ReadAppliedIndex,
    /// A read lease counts from its receipt instead of from its request.
    LeaseFromReceipt,
    /// A write is acknowledged although one lease holder does not have it.
    AckWithoutHolder,
    /// A read returns "not found" from possibly stale state.
    DenyLocally,
    /// A write with an unknown outcome is reported as definitely failed.
    DenyDoubts,
    /// A retried write is not deduplicated and takes effect twice.
    RepeatWrites,
    /// The first entry of a batch is not written to the log.
    LeaveHole,
    /// Startup does not check the log's tail for corruption that peers could repair.
    TrustTail,
    /// The state is never synced, even before the log is compacted.
    PurgeEarly,
    /// A node keeps its previous voter set after installing a snapshot.
    KeepOldVoters,
    /// The entries of a batch are applied out of order.
    ApplyUnordered,
    /// A manifest's missing blobs are listed in hash map order, which differs between nodes.
    ListByHash,
    /// Applying entries does not update the membership.
    KeepOldMembers,
    /// An installed snapshot is missing a row.
    LoseRow,
    /// A blob's data is not synced before the blob is acknowledged.
    LeaveBytesUnsynced,
    /// A blob's directory entry is not synced before the blob is acknowledged.
    LeaveNamesUnsynced,
    /// A manifest is accepted although no region stores its blobs.
    AcceptWithoutBlobs,
    /// One replica of each blob is enough to accept a manifest, regardless of the policy.
    CountOneCopy,
    /// A region that can read a blob in a shared bucket counts as a separate replica.
    CountReaders,
    /// The replicas of a blob in two members of one region count as two regions.
    CountSiblings,
    /// The logs of two members of one region count as two regions.
    CountSiblingLogs,
    /// A webhook's undelivered events exist only in its owner's memory.
    ForgetOutbox,
    /// A webhook's cursor advances before the receiver has accepted the events.
    AdvanceEarly,
    /// Webhooks are driven by applied commands and miss events that arrive in a snapshot.
    TellOnNews,
    /// DNS sends clients to every region that serves pulls, even without quorum.
    NameWithoutQuorum,
    /// Blobs are served from disk without verification.
    TrustDisk,
    /// Manifests are served from the state file without verification.
    TrustState,
    /// Garbage collection ignores the grace period.
    CollectAtOnce,
    /// Garbage collection measures age with the leader's wall clock.
    AgeByWallClock,
    /// Mounting a blob again in the same repository does not protect it from garbage collection.
    ForgetMount,
    /// Retention deletes an expired tag even if it moved after the scan.
    TrustLook,
    /// The quota check considers current usage and ignores the size of the request.
    ForgetAsked,
    /// A node that is offline during garbage collection never deletes the collected replicas.
    DeleteOnNews,
    /// A committed write satisfies any durability requirement.
    CountNoCopies,
    /// A region can be removed although the remaining regions have no quorum without it.
    LeaveWhileNeeded,
    /// A region can be removed while it holds the only replica of a blob.
    LeaveWithLast,
    /// A region drops a replica before the newly assigned region has fetched it.
    DropEarly,
    /// A replica listed in the metadata is assumed to exist, even if its file is missing.
    TrustNames,
    /// The log is applied despite a gap between the state and the first entry.
    JumpHole,
    /// An append that takes more than five seconds is aborted and resent.
    ResendLarge,
    /// Heartbeats queue behind appends on the same connection.
    BeatInLine,
    /// A leader with a stalled disk does not step down.
    TrustHungDisk,
    /// Requests are authorized only in the HTTP layer, not when they are applied.
    TrustDoor,
    /// Permissions stay cached for several seconds after they are revoked.
    KeepRights,
    /// The permissions in a client's token are honored regardless of current grants.
    TrustToken,
    /// Nodes are authenticated by name, regardless of their membership status.
    KnowByName,
    /// When completing a multipart upload fails, the node does not check whether the object exists.
    TrustAnswer,
    /// The remains of a failed bucket upload are deleted immediately, racing with a retry.
    DeleteEarly,
    /// A bucket listing is used to confirm an upload while the client waits.
    TrustLists,
    /// Any response with an ETag is taken to mean that the bucket stored the correct bytes.
    TrustTags,
}

impl Bug {
    /// Parses the kebab-case name.
    pub fn parse(name: &str) -> Option<Bug> {
        Bug::ALL.iter().find(|bug| bug.to_string() == name).copied()
    }
}

#[cfg(not(feature = "planted"))]
/// Always `false` without the `planted` feature.
#[inline(always)]
pub const fn is_active(_: Bug) -> bool {
    false
}

#[cfg(feature = "planted")]
pub use switch::{inject, inject_globally, is_active};

#[cfg(feature = "planted")]
mod switch {
    use std::cell::Cell;
    use std::sync::OnceLock;

    use super::Bug;

    static PROCESS_BUG: OnceLock<Bug> = OnceLock::new();

    thread_local! {
        static THREAD_BUG: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    /// Enables a bug in all threads until the process exits. Only the first call has an effect.
    pub fn inject_globally(bug: Bug) {
        let _is_first = PROCESS_BUG.set(bug);
    }

    /// Sets or clears the bug for the current thread.
    pub fn inject(bug: Option<Bug>) {
        THREAD_BUG.set(bug);
    }

    /// True if `bug` is enabled. A thread's bug overrides the process-wide bug.
    pub fn is_active(bug: Bug) -> bool {
        THREAD_BUG.get().or_else(|| PROCESS_BUG.get().copied()) == Some(bug)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        assert_eq!(Bug::AckBeforeQuorum.to_string(), "ack-before-quorum");
        for bug in Bug::ALL {
            assert_eq!(Bug::parse(&bug.to_string()), Some(*bug));
            assert!(bug.about().ends_with('.'), "{bug}");
        }
        assert_eq!(Bug::parse("none"), None);
    }
}
