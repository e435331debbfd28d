//! A boxed function behaves like the `async fn` that it was written as.
//!
//! Inside the `boxed` crate, this test would make cargo compile `syn` a second time.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use boxed::boxed;

struct Guarded {
    _guard: Arc<()>,
    value: usize,
}

impl Guarded {
    #[boxed]
    async fn add(self, Guarded { value, .. }: Guarded, _: Arc<()>, _unused: Arc<()>) -> usize {
        self.value + value
    }

    #[boxed]
    async fn prefix(&self, text: &str, trim: fn(&str) -> &str) -> Option<Box<dyn ToString>> {
        let prefix = trim(text).get(..self.value)?;
        Some(Box::new(prefix.to_owned()))
    }
}

#[test]
fn future_owns_every_argument_until_it_completes() {
    let guard = Arc::new(());
    let guarded = |value| Guarded { _guard: guard.clone(), value };
    let mut future = guarded(1).add(guarded(2), guard.clone(), guard.clone());
    assert_eq!(Arc::strong_count(&guard), 5);
    assert_eq!(future.as_mut().poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(3));
    assert_eq!(Arc::strong_count(&guard), 1);
}

#[test]
fn body_borrows_arguments_and_coerces_its_result() {
    let guarded = Guarded { _guard: Arc::default(), value: 2 };
    let text = String::from(" abc");
    let polled = guarded.prefix(&text, str::trim).as_mut().poll(&mut Context::from_waker(Waker::noop()));
    assert_eq!(polled.map(|prefix| prefix.unwrap().to_string()), Poll::Ready("ab".to_owned()));
}
