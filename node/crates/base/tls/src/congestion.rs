//! Selects BBR for distant connections. CUBIC, the usual default, takes each lost packet for congestion, and then needs
//! many round trips to regain its speed.

use std::sync::atomic::{AtomicBool, Ordering};

use domain::limits::DISTANT_ROUND_TRIP;
use tokio::net::TcpStream;

use crate::tcp_info;

static IS_BBR_ENABLED: AtomicBool = AtomicBool::new(false);

/// Applies to the new connections of the whole process.
pub fn enable_bbr(is_enabled: bool) {
    IS_BBR_ENABLED.store(is_enabled, Ordering::Relaxed);
}

pub fn is_bbr_enabled() -> bool {
    IS_BBR_ENABLED.load(Ordering::Relaxed)
}

/// Call this after connecting or accepting, because the choice of a route overrides an earlier one.
pub fn select(stream: &TcpStream) {
    if is_bbr_enabled()
        && tcp_info::round_trip(stream).is_some_and(|round_trip| round_trip >= DISTANT_ROUND_TRIP)
        && let Err(error) = platform::socket::set_congestion_control(stream, "bbr")
    {
        tracing::debug!(%error, "cannot select BBR; keeping the default congestion control");
    }
}
