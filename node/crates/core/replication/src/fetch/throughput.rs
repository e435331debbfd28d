//! Measures the recent rate of one transfer. Does no I/O.

/// The rate covers between one and two such periods.
const PERIOD_MS: u64 = 10_000;
/// A shorter measurement mostly shows how fast buffers drain.
const MEASURED_MS_MIN: u64 = 1_000;
/// A transfer that has not advanced for this long has no rate.
const STALLED_MS: u64 = 30_000;

#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) at_ms: u64,
    pub(super) offset: u64,
}

pub(super) struct Throughput {
    start: Sample,
    next_start: Sample,
    latest: Sample,
}

impl Throughput {
    /// The bytes before `first` do not count, because a resumed transfer has found them on disk.
    pub(super) fn new(first: Sample) -> Self {
        Throughput { start: first, next_start: first, latest: first }
    }

    pub(super) fn record(&mut self, sample: Sample) {
        if self.is_stalled(sample.at_ms) {
            *self = Throughput::new(sample);
        } else if sample.at_ms >= self.next_start.at_ms + PERIOD_MS {
            self.start = std::mem::replace(&mut self.next_start, sample);
        }
        self.latest = sample;
    }

    /// Zero if the rate is unknown.
    pub(super) fn bytes_per_second(&self, now_ms: u64) -> u64 {
        if self.is_stalled(now_ms) || self.latest.at_ms < self.start.at_ms + MEASURED_MS_MIN {
            return 0;
        }
        self.latest.offset.saturating_sub(self.start.offset) * 1000 / (now_ms.max(self.latest.at_ms) - self.start.at_ms)
    }

    fn is_stalled(&self, now_ms: u64) -> bool {
        now_ms >= self.latest.at_ms + STALLED_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A resumed transfer that has advanced by one step each second.
    fn after(steps: &[u64]) -> Throughput {
        let mut meter = Throughput::new(Sample { at_ms: 0, offset: 1 << 39 });
        for step in steps {
            meter.record(Sample { at_ms: meter.latest.at_ms + 1000, offset: meter.latest.offset + step });
        }
        meter
    }

    #[test]
    fn resumed_bytes_do_not_count() {
        assert_eq!(after(&[]).bytes_per_second(2000), 0);
        assert_eq!(after(&[500, 500]).bytes_per_second(2000), 500);
    }

    #[test]
    fn earlier_rate_is_forgotten() {
        assert_eq!(after(&[[9000; 20], [500; 20]].concat()).bytes_per_second(40_000), 500);
    }

    #[test]
    fn stalled_transfer_has_no_rate() {
        assert_eq!(after(&[500, 500]).bytes_per_second(2000 + STALLED_MS), 0);
    }
}
