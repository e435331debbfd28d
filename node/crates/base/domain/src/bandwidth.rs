//! Parses and evaluates bandwidth limits by weekday and time of day, for replication and for imports.

use crate::units::parse_size;

const MINUTES_PER_DAY: u16 = 24 * 60;
const DAYS: [&str; 7] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun"];

/// A weekly time window in UTC, with its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeWindow {
    /// Bit mask of weekdays. Bit 0 is Monday.
    days: u8,
    /// Start (inclusive) and end (exclusive), in minutes since midnight.
    minutes: (u16, u16),
    /// Bytes per second. `None` means unlimited.
    pub rate: Option<u64>,
}

/// The first matching window applies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BandwidthSchedule(pub Vec<TimeWindow>);

impl BandwidthSchedule {
    /// The limit in bytes per second at Unix time `wall_ms`, or `default_rate` if no window matches.
    pub fn rate_at(&self, default_rate: Option<u64>, wall_ms: u64) -> Option<u64> {
        self.window_at(wall_ms).map_or(default_rate, |window| window.rate)
    }

    pub fn window_at(&self, wall_ms: u64) -> Option<&TimeWindow> {
        let minutes = wall_ms / 60_000;
        // The epoch began on a Thursday.
        let day = (minutes / u64::from(MINUTES_PER_DAY) + 3) % 7;
        let minute = u16::try_from(minutes % u64::from(MINUTES_PER_DAY)).unwrap_or(0);
        let is_active = |window: &&TimeWindow| {
            let (from, to) = window.minutes;
            window.days >> day & 1 == 1 && (from..to).contains(&minute)
        };
        self.0.iter().find(is_active)
    }
}

/// Parses bytes per second, such as `100MiB/s`. Zero needs no unit.
pub fn parse_rate(text: &str) -> Option<u64> {
    if text.trim() == "0" {
        return Some(0);
    }
    let size = text.trim().strip_suffix(['s', 'S'])?.strip_suffix('/')?;
    // By convention "100Mb/s" counts bits. Reading it as bytes would allow eight times as much.
    if size.trim_end().ends_with('b') && size.contains(char::is_uppercase) {
        return None;
    }
    parse_size(size).ok()
}

impl TimeWindow {
    /// Parses a rate or `none` as a window that covers the whole week.
    pub fn always(limit: &str) -> Option<TimeWindow> {
        let rate = if limit.eq_ignore_ascii_case("none") { None } else { Some(parse_rate(limit)?) };
        Some(TimeWindow { days: 0x7f, minutes: (0, MINUTES_PER_DAY), rate })
    }

    /// Parses `[days] [HH:MM-HH:MM] rate`.
    pub fn parse(text: &str) -> Option<TimeWindow> {
        let mut parts: Vec<&str> = text.split_whitespace().collect();
        let mut window = TimeWindow::always(parts.pop()?)?;
        let mut last_position = 0;
        for part in &parts {
            // The days must precede the time range, and each may appear only once.
            let position = if part.contains(':') { 2 } else { 1 };
            if position <= last_position {
                return None;
            }
            last_position = position;
            if position == 1 { window.days = parse_days(part)? } else { window.minutes = parse_time_range(part)? }
        }
        (last_position > 0).then_some(window)
    }
}

fn parse_days(text: &str) -> Option<u8> {
    let day = |name: &str| DAYS.iter().position(|day| day.eq_ignore_ascii_case(name));
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (day(first)?, day(last)?);
    // Ranges such as `fri-mon` wrap around the end of the week.
    let length = (last + 7 - first) % 7 + 1;
    Some((0..length).fold(0, |days, next| days | 1 << ((first + next) % 7)))
}

fn parse_time_range(text: &str) -> Option<(u16, u16)> {
    let minute = |text: &str| {
        let (hour, minute) = text.split_once(':')?;
        let (hour, minute) = (hour.parse::<u16>().ok()?, minute.parse::<u16>().ok().filter(|minute| *minute < 60)?);
        (hour <= 24).then(|| hour * 60 + minute)
    };
    let (from, to) = text.split_once('-')?;
    let (from, to) = (minute(from)?, minute(to)?);
    (from < to && to <= MINUTES_PER_DAY).then_some((from, to))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(items: &[&str]) -> Option<BandwidthSchedule> {
        items.iter().copied().map(TimeWindow::parse).collect::<Option<_>>().map(BandwidthSchedule)
    }

    #[test]
    fn first_matching_window_applies() {
        let table = read(&["mon-fri 08:00-18:00 20MB/s", "22:30-24:00 none", "sat-sun 5MB/s"]).unwrap();
        // 2025-11-21 was a Friday.
        let friday = 1_763_683_200_000;
        let at = |day: u64, hour: u64, minute: u64| {
            table.rate_at(Some(1), friday + (day * 24 * 60 + hour * 60 + minute) * 60_000)
        };
        assert_eq!(
            [at(0, 7, 59), at(0, 8, 0), at(0, 17, 59), at(0, 18, 0)],
            [Some(1), Some(20_000_000), Some(20_000_000), Some(1)]
        );
        assert_eq!(
            [at(0, 22, 30), at(1, 12, 0), at(1, 23, 0), at(3, 9, 0)],
            [None, Some(5_000_000), None, Some(20_000_000)]
        );
    }

    #[test]
    fn rate_may_be_zero_but_is_never_in_bits() {
        assert_eq!(["0", "0B/s", "2kB/s", "2Mb/s", "2kB"].map(parse_rate), [Some(0), Some(0), Some(2000), None, None]);
    }

    #[test]
    fn day_ranges_wrap_but_time_ranges_do_not() {
        assert_eq!(parse_days("fri-mon"), Some(0b111_0001));
        for wrong in ["20MB/s", "08:00-18:00", "18:00-08:00 none", "08:00-25:00 none", "funday none", "mon mon none"] {
            assert_eq!(read(&[wrong]), None, "{wrong}");
        }
        assert_eq!(read(&[]), Some(BandwidthSchedule::default()));
    }
}
