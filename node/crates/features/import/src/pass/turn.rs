//! Makes concurrent steps put their tags in a given order.

use tokio_util::sync::CancellationToken;

pub(super) struct Turns {
    last: Option<CancellationToken>,
    may_overlap: bool,
}

pub(super) struct Turn {
    previous: Option<CancellationToken>,
    done: CancellationToken,
    may_overlap: bool,
}

impl Turns {
    /// With `may_overlap`, a put need not wait for the commit of the previous one. The caller must then check their
    /// order afterwards.
    pub(super) fn new(may_overlap: bool) -> Turns {
        Turns { last: None, may_overlap }
    }

    pub(super) fn take(&mut self) -> Turn {
        let done = CancellationToken::new();
        Turn { previous: self.last.replace(done.clone()), done, may_overlap: self.may_overlap }
    }
}

impl Turn {
    /// Waits for this turn. Returns a token that starts the next one early, if that is allowed.
    pub(super) async fn begin(&self) -> Option<CancellationToken> {
        if let Some(previous) = &self.previous {
            previous.cancelled().await;
        }
        self.may_overlap.then(|| self.done.clone())
    }

    /// A step that has put nothing must finish its turn too.
    pub(super) async fn finish(self) {
        self.begin().await;
        self.done.cancel();
    }
}
