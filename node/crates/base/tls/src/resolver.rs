//! Looks up host names with the system's resolver, so that they mean the same here as to curl.
//!
//! That resolver waits five seconds for each silent name server. So a lookup has its own deadline, and continues when
//! its caller stops. Only the first lookup of a name is awaited in full. A later one that is slow or fails yields
//! the last good addresses, as in RFC 8767.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::Duration;

use boxed::boxed;
use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType};
use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

/// Enough for a silent name server and the search list of a Kubernetes pod.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(35);
/// How long a lookup may take before callers get the last good addresses.
const REFRESH_WAIT: Duration = Duration::from_millis(200);
/// The same, for a name whose last lookup has just failed.
const RETRY_WAIT: Duration = Duration::from_secs(1);
const ADDRESSES_AGE_MAX: Duration = Duration::from_hours(7 * 24);
const FAILURE_AGE_MAX: Duration = Duration::from_mins(1);
/// How long a name server may take to confirm that a name does not exist.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);
/// glibc ignores any further ones.
const NAME_SERVERS_MAX: usize = 3;
const NXDOMAIN: u8 = 3;
const NAMES_MAX: usize = 16_384;
/// Each running lookup occupies a thread.
static THREADS: Semaphore = Semaphore::const_new(1024);
static NAMES: LazyLock<Mutex<LruCache<String, Name>>> = LazyLock::new(|| Mutex::new(LruCache::unbounded()));

tokio::task_local! {
    /// The deadlines of the enclosing calls of [`timeout`].
    static DEADLINES: Vec<Arc<Mutex<Instant>>>;
}

type Answer = Result<Vec<SocketAddr>, Failure>;
type Name = watch::Sender<History>;

#[derive(Clone, Debug)]
struct Failure {
    message: String,
    /// A name server said that the name has no address, so its old ones may belong to someone else.
    is_final: bool,
}

impl Failure {
    fn temporary(cause: impl std::fmt::Display) -> Failure {
        Failure { message: format!("the name lookup failed: {cause}"), is_final: false }
    }
}

#[derive(Default)]
struct History {
    /// The best answer, and when its lookup began.
    answer: Option<(Answer, Instant)>,
    running_since: Option<Instant>,
    finished_lookups: u64,
}

impl History {
    /// Returns true if the caller must run the lookup.
    fn begin(&mut self, now: Instant) -> bool {
        self.answer
            .take_if(|(answer, at)| now > *at + if answer.is_ok() { ADDRESSES_AGE_MAX } else { FAILURE_AGE_MAX });
        let is_first = self.running_since.is_none();
        self.running_since.get_or_insert(now);
        is_first
    }

    fn finish(&mut self, answer: Answer) {
        let started = self.running_since.take();
        self.finished_lookups += 1;
        if !matches!((&self.answer, &answer), (Some((Ok(_), _)), Err(Failure { is_final: false, .. }))) {
            self.answer = Some(answer).zip(started);
        }
    }

    /// When callers stop waiting for the running lookup.
    fn deadline(&self) -> Option<Instant> {
        let wait = match self.answer {
            Some((Ok(_), _)) => REFRESH_WAIT,
            Some((Err(_), _)) => RETRY_WAIT,
            None => LOOKUP_TIMEOUT,
        };
        Some(self.running_since? + wait)
    }
}

/// The addresses of a host name or an IP literal, in the order that the system prefers.
#[boxed]
pub async fn lookup(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    let host = host.trim_matches(['[', ']']).to_owned();
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let name = {
        let mut names = NAMES.lock();
        if names.len() > NAMES_MAX {
            names.pop_lru();
        }
        names.get_or_insert(host.clone(), Name::default).clone()
    };
    let has_addresses = matches!(name.borrow().answer, Some((Ok(_), _)));
    let ask = move || match ask_system(&host) {
        Err(failure) if has_addresses => Err(confirm(&host, failure, name_servers())),
        answer => answer,
    };
    let answer = resolve(&name, ask).await;
    let mut addresses = answer.map_err(|failure| io::Error::other(failure.message))?;
    addresses.iter_mut().for_each(|address| address.set_port(port));
    Ok(addresses)
}

/// Like [`lookup`], for `host:port`.
#[boxed]
pub async fn lookup_authority(authority: &str) -> io::Result<Vec<SocketAddr>> {
    match authority.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?))) {
        Some((host, port)) => lookup(host, port).await,
        None => Err(io::Error::new(io::ErrorKind::InvalidInput, "the address must have the form host:port")),
    }
}

fn ask_system(host: &str) -> Answer {
    let hints = AddrInfoHints { socktype: SockType::Stream.into(), ..AddrInfoHints::default() };
    let found = dns_lookup::getaddrinfo(Some(host), None, Some(hints)).map_err(|error| Failure {
        is_final: matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData),
        message: io::Error::from(error).to_string(),
    })?;
    Ok(found.flatten().map(|info| info.sockaddr).collect())
}

/// The last module in `nsswitch.conf` decides the system's error, so with `hosts: files dns myhostname` an outage looks
/// like a missing name. A failure therefore stays final only if one of the `servers` denies the name too.
fn confirm(host: &str, failure: Failure, servers: Vec<SocketAddr>) -> Failure {
    let is_denied = || servers.into_iter().find_map(|server| response_code(host, server)) == Some(NXDOMAIN);
    Failure { is_final: failure.is_final && is_denied(), ..failure }
}

fn name_servers() -> Vec<SocketAddr> {
    let config = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let parse = |line: &str| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok();
    config.lines().filter_map(parse).map(|address| SocketAddr::new(address, 53)).take(NAME_SERVERS_MAX).collect()
}

/// Sends a recursive query for an A record. Source: RFC 1035 §4.1.
fn response_code(host: &str, server: SocketAddr) -> Option<u8> {
    let id: [u8; 2] = ring::rand::generate(&ring::rand::SystemRandom::new()).ok()?.expose();
    let mut query = vec![id[0], id[1], 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in host.split_terminator('.') {
        query.push(u8::try_from(label.len()).ok()?);
        query.extend(label.bytes());
    }
    query.extend([0, 0, 1, 0, 1]);
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.set_read_timeout(Some(CONFIRMATION_TIMEOUT)).and_then(|()| socket.connect(server)).ok()?;
    let mut header = [0; 4];
    socket.send(&query).and_then(|_| socket.recv(&mut header)).ok()?;
    header.starts_with(&id).then_some(header[3] & 0xf)
}

async fn resolve(name: &Name, ask: impl FnOnce() -> Answer + Send + 'static) -> Answer {
    let finished_before = name.borrow().finished_lookups;
    if name.send_if_modified(|history| history.begin(Instant::now()))
        && let Err(failure) = spawn_lookup(name.clone(), ask)
    {
        name.send_modify(|history| history.finish(Err(failure)));
    }
    let deadline = name.borrow().deadline();
    if let Some(deadline) = deadline {
        let _extension = Extension::begin();
        let mut changes = name.subscribe();
        let finished = changes.wait_for(|history| history.finished_lookups > finished_before);
        drop(tokio::time::timeout_at(deadline, finished).await);
    }
    name.borrow().answer.clone().map_or_else(|| Err(Failure::temporary("timed out")), |(answer, _)| answer)
}

/// The runtime's blocking pool would delay the exit of the process until the lookup has ended.
fn spawn_lookup(name: Name, ask: impl FnOnce() -> Answer + Send + 'static) -> Result<(), Failure> {
    let permit = THREADS.try_acquire().map_err(|_| Failure::temporary("too many lookups are waiting for an answer"))?;
    let thread = std::thread::Builder::new().name("name-lookup".to_owned()).spawn(move || {
        let answer = ask();
        name.send_modify(|history| history.finish(answer));
        drop(permit);
    });
    thread.map(drop).map_err(Failure::temporary)
}

/// Postpones the enclosing deadlines by the time for which it lives.
struct Extension {
    deadlines: Vec<Arc<Mutex<Instant>>>,
    started: Instant,
}

impl Extension {
    fn begin() -> Extension {
        let deadlines = DEADLINES.try_with(Vec::clone).unwrap_or_default();
        deadlines.iter().for_each(|deadline| *deadline.lock() += LOOKUP_TIMEOUT);
        Extension { deadlines, started: Instant::now() }
    }
}

impl Drop for Extension {
    fn drop(&mut self) {
        let unused = LOOKUP_TIMEOUT.saturating_sub(self.started.elapsed());
        self.deadlines.iter().for_each(|deadline| *deadline.lock() -= unused);
    }
}

/// Like `tokio::time::timeout`, but the time that `work` spends in name lookups does not count.
pub async fn timeout<T>(limit: Duration, work: impl Future<Output = T>) -> io::Result<T> {
    let deadline = Arc::new(Mutex::new(Instant::now() + limit));
    let mut deadlines = DEADLINES.try_with(Vec::clone).unwrap_or_default();
    deadlines.push(deadline.clone());
    let mut work = Box::pin(DEADLINES.scope(deadlines, work));
    let mut timer = pin!(tokio::time::sleep(limit));
    std::future::poll_fn(|context| {
        if let Poll::Ready(output) = work.as_mut().poll(context) {
            return Poll::Ready(Ok(output));
        }
        timer.as_mut().reset(*deadline.lock());
        timer.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt as _;

    use super::*;

    fn addresses(last_octet: u8) -> Vec<SocketAddr> {
        vec![SocketAddr::from(([127, 0, 0, last_octet], 0))]
    }

    #[tokio::test]
    async fn abandoned_lookup_serves_the_next_caller() {
        let name = Name::default();
        let (answer, answered) = mpsc::channel();
        assert!(resolve(&name, move || answered.recv().unwrap()).now_or_never().is_none());
        let second = resolve(&name, || Ok(addresses(2)));
        let (found, ()) = tokio::join!(biased; second, async { answer.send(Ok(addresses(1))).unwrap() });
        assert_eq!(found.unwrap(), addresses(1));
    }

    #[tokio::test]
    async fn silent_name_server_yields_the_last_good_addresses() {
        let name = Name::default();
        resolve(&name, || Ok(addresses(1))).await.unwrap();
        let (answer, answered) = mpsc::channel();
        assert_eq!(resolve(&name, move || answered.recv().unwrap()).await.unwrap(), addresses(1));
        answer.send(Ok(addresses(2))).unwrap();
        name.subscribe().wait_for(|history| history.running_since.is_none()).await.unwrap();
        assert_eq!(resolve(&name, || Err(Failure::temporary("SERVFAIL"))).await.unwrap(), addresses(2));
    }

    #[test]
    fn addresses_end_with_their_name_or_with_their_age() {
        for (is_final, age) in [(true, Duration::ZERO), (false, ADDRESSES_AGE_MAX * 2)] {
            let mut history = History { answer: Some((Ok(addresses(1)), Instant::now())), ..History::default() };
            history.begin(Instant::now() + age);
            history.finish(Err(Failure { message: String::new(), is_final }));
            assert!(history.answer.unwrap().0.is_err());
        }
    }

    #[test]
    fn missing_name_is_final_only_if_a_name_server_denies_it() {
        const SERVFAIL: u8 = 2;
        let missing = || Failure { message: String::new(), is_final: true };
        for (code, is_final) in [(Some(NXDOMAIN), true), (Some(SERVFAIL), false), (None, false)] {
            let server = UdpSocket::bind("127.0.0.1:0").unwrap();
            let servers = vec![server.local_addr().unwrap()];
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    let mut packet = [0; 512];
                    let (length, client) = server.recv_from(&mut packet).unwrap();
                    assert_eq!(&packet[12..length], b"\x02s3\x04test\0\0\x01\0\x01");
                    if let Some(code) = code {
                        packet[2..4].copy_from_slice(&[0x81, 0x80 | code]);
                        server.send_to(&packet[..length], client).unwrap();
                    }
                });
                assert_eq!(confirm("s3.test.", missing(), servers).is_final, is_final, "{code:?}");
            });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lookup_postpones_all_enclosing_deadlines_by_its_duration() {
        let started = Instant::now();
        let name = Name::new(History { running_since: Some(started), ..History::default() });
        let work = async {
            resolve(&name, || Ok(Vec::new())).await.unwrap();
            std::future::pending::<()>().await;
        };
        let (outer, ()) = tokio::join!(timeout(Duration::from_secs(3), timeout(Duration::from_secs(2), work)), async {
            tokio::time::sleep(Duration::from_secs(5)).await;
            name.send_modify(|history| history.finish(Ok(addresses(1))));
        });
        assert!(outer.unwrap().is_err());
        assert_eq!(started.elapsed().as_secs(), 7);
    }
}
