//! The refusals that concern vulnerability scanning (format level 14 and later).

/// The ordinals are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScanRefusal {
    #[error("no advisory database is active; set one with `cluster-cli scan database set`, and start a scan worker")]
    NoDatabase = 1,
    #[error("the result was made with a database that is no longer active; claim the job again")]
    Generation = 2,
    #[error("the job has ended, or another worker has claimed it; drop the result and claim another job")]
    LeaseLost = 3,
    #[error("the database is not the one that the source refers to now; check the current one")]
    NotCandidate = 4,
    #[error("the result does not fit its job; use a worker of the same release as the nodes")]
    Mismatch = 5,
    #[error("scanning is off for this repository; turn it on with `cluster-cli policy set PREFIX --scan on`")]
    Off = 6,
    #[error(
        "invalid exception: it needs an advisory id without spaces and a reason of at most 1,024 bytes, and a digest \
         needs its repository"
    )]
    Exception = 7,
    #[error("exception not found; list them with `cluster-cli scan exception list`")]
    UnknownException = 8,
    #[error("the cluster has 100,000 exceptions, which is the limit; remove some, or use shorter prefixes")]
    TooManyExceptions = 9,
    #[error("the request has more than 1,000 items, or a text in it is too long; send less at a time")]
    TooLarge = 10,
}

impl ScanRefusal {
    pub(crate) const ALL: [ScanRefusal; 10] = [
        ScanRefusal::NoDatabase,
        ScanRefusal::Generation,
        ScanRefusal::LeaseLost,
        ScanRefusal::NotCandidate,
        ScanRefusal::Mismatch,
        ScanRefusal::Off,
        ScanRefusal::Exception,
        ScanRefusal::UnknownException,
        ScanRefusal::TooManyExceptions,
        ScanRefusal::TooLarge,
    ];
}
