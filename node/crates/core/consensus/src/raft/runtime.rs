//! openraft's async runtime: Tokio, with seeded randomness in simulations.

#[cfg(not(feature = "simulated"))]
pub(crate) use openraft::impls::TokioRuntime as Runtime;
#[cfg(feature = "simulated")]
pub(crate) use simulated::Runtime;

#[cfg(feature = "simulated")]
mod simulated {
    use std::future::Future;
    use std::time::Duration;

    use futures_util::FutureExt;
    use openraft::impls::TokioRuntime;
    use openraft::rt::AsyncRuntime;
    use openraft::rt::deterministic_rng::DeterministicRng;

    type Tokio = TokioRuntime;
    type Seeded = DeterministicRng<TokioRuntime>;

    /// Tokio, except that random values such as election timeouts come from `runtime::random`.
    #[derive(Debug)]
    pub(crate) struct Runtime(Tokio);

    impl AsyncRuntime for Runtime {
        type JoinError = <Tokio as AsyncRuntime>::JoinError;
        type JoinHandle<T: Send + 'static> = <Tokio as AsyncRuntime>::JoinHandle<T>;
        type Sleep = <Tokio as AsyncRuntime>::Sleep;
        type Instant = <Tokio as AsyncRuntime>::Instant;
        type TimeoutError = <Tokio as AsyncRuntime>::TimeoutError;
        type Timeout<R, T: Future<Output = R> + Send> = <Tokio as AsyncRuntime>::Timeout<R, T>;
        type ThreadLocalRng = <Seeded as AsyncRuntime>::ThreadLocalRng;
        type Mpsc = <Tokio as AsyncRuntime>::Mpsc;
        type Watch = <Tokio as AsyncRuntime>::Watch;
        type Oneshot = <Tokio as AsyncRuntime>::Oneshot;
        type Mutex<T: Send + 'static> = <Tokio as AsyncRuntime>::Mutex<T>;

        fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
        where
            T: Future + Send + 'static,
            T::Output: Send + 'static,
        {
            Tokio::spawn(future)
        }

        fn sleep(duration: Duration) -> Self::Sleep {
            Tokio::sleep(duration)
        }

        fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
            Tokio::sleep_until(deadline)
        }

        fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Self::Timeout<R, F> {
            Tokio::timeout(duration, future)
        }

        fn timeout_at<R, F: Future<Output = R> + Send>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
            Tokio::timeout_at(deadline, future)
        }

        fn is_panic(join_error: &Self::JoinError) -> bool {
            Tokio::is_panic(join_error)
        }

        fn thread_rng() -> Self::ThreadLocalRng {
            let seed = u64::from_le_bytes(runtime::random::bytes());
            Seeded::scope(seed, async { Seeded::thread_rng() }).now_or_never().expect("the future has no await point")
        }

        fn new(threads: usize) -> Self {
            Runtime(Tokio::new(threads))
        }

        fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
            self.0.block_on(future)
        }
    }
}
