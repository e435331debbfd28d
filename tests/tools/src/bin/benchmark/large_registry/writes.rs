//! Pushes images at a steady rate while something else is measured, without retries.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use tests::client::Client;
use tokio::time::{Instant, sleep, sleep_until};

use super::fill::{Image, STEADY};
use super::table::{Table, seconds};

/// Together they push up to 50 images per second.
const CLIENTS: u32 = 20;
const INTERVAL: Duration = Duration::from_millis(400);
/// Above the number of any image of the fill.
const FIRST_IMAGE: u64 = 1 << 40;

#[derive(Default)]
pub(super) struct Writer {
    started: Cell<u64>,
}

#[derive(Default)]
pub(super) struct Pushes {
    count: u64,
    failed: u64,
    slowest: Duration,
    first_error: Option<String>,
}

impl Pushes {
    fn record(&mut self, took: Duration, result: Result<(), String>) {
        self.count += 1;
        self.slowest = self.slowest.max(took);
        if let Err(error) = result {
            self.failed += 1;
            self.first_error.get_or_insert(error);
        }
    }

    /// Adds a row for the pushes during the rows before it.
    pub(super) fn report(self, table: &mut Table, during: &str) {
        let Pushes { count, failed, slowest, first_error } = self;
        let text = format!("{count} pushes, {failed} failed, the slowest {}", seconds(slowest));
        let result = match first_error {
            Some(error) => Err(format!("{text}; {error}")),
            None => Ok(text),
        };
        table.add(&format!("Pushes during {during}"), result);
    }
}

impl Writer {
    /// Pushes to the registry at `address` until `work` ends. Pushes that have begun by then still count.
    pub(super) async fn during<T>(&self, address: &str, work: impl Future<Output = T>) -> (T, Pushes) {
        let client = &Client::new(address);
        let pushes = &RefCell::new(Pushes::default());
        let is_done = &Cell::new(false);
        let clients = (0..CLIENTS).map(|position| async move {
            sleep(INTERVAL * position / CLIENTS).await;
            while !is_done.get() {
                let image = Image::new(FIRST_IMAGE + self.started.replace(self.started.get() + 1));
                let started = Instant::now();
                let result = image.push(client, STEADY).await;
                pushes.borrow_mut().record(started.elapsed(), result);
                sleep_until(started + INTERVAL).await;
            }
        });
        let measured = async {
            let result = work.await;
            is_done.set(true);
            result
        };
        let (result, _) = tokio::join!(measured, join_all(clients));
        (result, pushes.take())
    }
}
