//! Requests that are slow, or take effect after the node has given them up, against a mock of S3 on loopback.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};

use super::*;
use crate::hash::ChunkHashes;

const MIB: usize = 1 << 20;
/// Longer than the silence after which other requests are repeated.
const SLOW: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Default, PartialEq)]
enum Fault {
    #[default]
    None,
    SlowCompletion,
    /// The connection closes, and the completion continues.
    CutCompletion,
    /// A gateway answers 504, and the completion continues.
    GatewayTimeout,
    /// The connection of the first completion closes before the server executes it.
    DroppedCompletion,
    /// Just before the first completion, an abandoned request replaces the second part.
    LatePart,
    LatePartWithOtherBytes,
    /// Parts are not answered until the fault is removed.
    HeldParts,
}

/// Has one upload, which it lists even after its completion. As with encryption, each request gets another ETag.
#[derive(Default)]
struct Server {
    fault: Fault,
    /// The ETag and the bytes, by part number.
    parts: BTreeMap<usize, (usize, Vec<u8>)>,
    part_requests: usize,
    /// The first lines of those requests, without repetitions.
    distinct_parts: BTreeSet<String>,
    completions: usize,
    aborts: usize,
    refuses_reads: bool,
    large_key: String,
    object: Option<Vec<u8>>,
    object_bytes_read: usize,
}

type Response = (u16, String, Vec<u8>);

fn respond_with(status: u16, body: &str) -> Response {
    (status, "etag: \"e\"\r\n".to_owned(), body.into())
}

fn parameter<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.split(['?', '&', ' ', '\r', '\n']).find_map(|word| word.strip_prefix(name))
}

fn serve(server: &Arc<Mutex<Server>>, mut stream: &TcpStream) -> Option<()> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        reader.read_line(&mut head).ok().filter(|bytes| *bytes > 0)?;
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).ok()?;
    let (status, headers, body) = respond(server, &head, body)?;
    write!(stream, "HTTP/1.1 {status} X\r\nconnection: close\r\n{headers}content-length: {}\r\n\r\n", body.len())
        .ok()?;
    stream.write_all(if head.starts_with("HEAD") { &[] } else { &body[..] }).ok()
}

fn respond(shared: &Arc<Mutex<Server>>, head: &str, body: Vec<u8>) -> Option<Response> {
    let mut server = shared.lock();
    let method = head.split(' ').next()?;
    Some(match (method, parameter(head, "uploadId=").is_some()) {
        ("POST", false) => {
            server.large_key = parameter(head, "/registry/")?.to_owned();
            respond_with(200, "<R><UploadId>1</UploadId></R>")
        }
        ("PUT", true) => {
            server.part_requests += 1;
            server.distinct_parts.insert(head.lines().next()?.to_owned());
            let etag = 1000 + server.part_requests;
            server.parts.insert(parameter(head, "partNumber=")?.parse().ok()?, (etag, body));
            drop(server);
            wait_until(|| shared.lock().fault != Fault::HeldParts);
            (200, format!("etag: \"{etag}\"\r\n"), Vec::new())
        }
        ("POST", true) => {
            drop(server);
            complete(shared, &String::from_utf8(body).ok()?)?
        }
        ("DELETE", is_abort) => {
            server.aborts += usize::from(is_abort);
            respond_with(204, "")
        }
        ("PUT", false) => respond_with(200, ""),
        // One part on each page.
        ("GET", true) => {
            let after: usize = parameter(head, "part-number-marker=")?.parse().ok()?;
            let (number, (etag, _)) = server.parts.range(after + 1..).next()?;
            let part = format!("<Part><PartNumber>{number}</PartNumber><ETag>&#34;{etag}&#34;</ETag></Part>");
            respond_with(200, &format!("<R><IsTruncated>{}</IsTruncated>{part}</R>", *number < server.parts.len()))
        }
        _ if parameter(head, "uploads").is_some() => {
            respond_with(200, &format!("<R><Upload><Key>{}</Key><UploadId>1</UploadId></Upload></R>", server.large_key))
        }
        _ => read(&mut server, head)?,
    })
}

fn read(server: &mut Server, head: &str) -> Option<Response> {
    let Some(object) = server.object.as_ref().filter(|_| head.contains("/large/")) else {
        return Some(respond_with(404, ""));
    };
    let headers = "etag: \"e\"\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n".to_owned();
    let Some(range) = parameter(head, "bytes=") else { return Some((200, headers, object.clone())) };
    if server.refuses_reads {
        return Some(respond_with(403, ""));
    }
    let (first, last) = range.split_once('-')?;
    let bytes = object[first.parse::<usize>().ok()?..=last.parse().ok()?].to_vec();
    let headers = format!("{headers}content-range: bytes {range}/{}\r\n", object.len());
    server.object_bytes_read += bytes.len();
    Some((206, headers, bytes))
}

fn complete(shared: &Arc<Mutex<Server>>, request: &str) -> Option<Response> {
    let mut server = shared.lock();
    server.completions += 1;
    let fault = if server.completions == 1 { server.fault } else { Fault::None };
    if matches!(fault, Fault::LatePart | Fault::LatePartWithOtherBytes) {
        let (etag, bytes) = server.parts.get_mut(&2)?;
        *etag = 2000;
        bytes[5] ^= u8::from(fault == Fault::LatePartWithOtherBytes);
    }
    let etags = xml::elements(request, "Part").filter_map(|part| xml::text(&part, "ETag"));
    if !etags.eq(server.parts.values().map(|(etag, _)| format!("\"{etag}\""))) {
        return Some(respond_with(400, "<Error><Code>InvalidPart</Code><Message>no such part</Message></Error>"));
    }
    let object = Vec::from_iter(server.parts.values().map(|(_, bytes)| &bytes[..])).concat();
    drop(server);
    let shared = Arc::clone(shared);
    let execute = move |delay| {
        std::thread::sleep(delay);
        shared.lock().object = Some(object);
    };
    match fault {
        Fault::DroppedCompletion => return None,
        Fault::CutCompletion | Fault::GatewayTimeout => {
            std::thread::spawn(move || execute(Duration::from_secs(1)));
            return (fault == Fault::GatewayTimeout).then(|| respond_with(504, ""));
        }
        Fault::SlowCompletion => execute(SLOW),
        _ => execute(Duration::ZERO),
    }
    Some(respond_with(200, "<R><ETag>e</ETag></R>"))
}

fn wait_until(condition: impl Fn() -> bool) -> bool {
    (0..3000).any(|_| {
        let is_met = condition();
        if !is_met {
            std::thread::sleep(Duration::from_millis(10));
        }
        is_met
    })
}

struct Fixture {
    server: Arc<Mutex<Server>>,
    address: SocketAddr,
    config: BucketConfig,
    directory: tempfile::TempDir,
    bytes: Vec<u8>,
    committed: CommittedBlob,
    hashes: ChunkHashes,
    file: Arc<OpenFile>,
}

impl Fixture {
    /// A staged blob of three parts.
    fn start(fault: Fault) -> Fixture {
        let server = Arc::new(Mutex::new(Server { fault, ..Server::default() }));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let weak = Arc::downgrade(&server);
        std::thread::spawn(move || {
            for stream in listener.incoming().take(500).flatten() {
                let Some(server) = weak.upgrade() else { return };
                std::thread::spawn(move || serve(&server, &stream));
            }
        });
        let directory = staging();
        let keys = directory.path().join("keys");
        fs::write(&keys, "aws_access_key_id = id\naws_secret_access_key = secret\n").unwrap();
        let config = BucketConfig {
            url: "s3://registry".to_owned(),
            endpoint: Some(format!("http://{address}")),
            credentials: Some(keys),
            ..BucketConfig::default()
        };
        let (bytes, committed, _) = content(17 * MIB, 1);
        let mut hasher = ChunkHasher::default();
        hasher.update(&bytes);
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&bytes).unwrap();
        let file = Arc::new(file.into());
        Fixture { server, address, config, directory, bytes, committed, hashes: hasher.finish().1, file }
    }

    /// The client of a new process.
    fn connect(&self) -> Bucket {
        let bucket = Bucket::connect(&self.config).unwrap().with_marker_directory(self.directory.path()).unwrap();
        bucket.write_settings.lock().integrity = IntegrityMode::Checksum;
        bucket
    }

    fn begin(&self, bucket: &Bucket) -> MultipartUpload {
        bucket.begin_upload(0, Some(self.committed.size)).unwrap()
    }

    fn complete(&self, upload: &MultipartUpload) -> io::Result<()> {
        upload.complete(&self.file, self.committed.size, Some(&self.hashes))
    }

    fn assert_stored(&self) {
        assert!(self.server.lock().object.as_ref() == Some(&self.bytes));
    }
}

impl Drop for Fixture {
    /// The listener ends at its first connection after the server is gone.
    fn drop(&mut self) {
        self.server = Arc::default();
        drop(TcpStream::connect(self.address));
    }
}

#[test]
#[ignore = "runs by area"]
fn completion_is_not_repeated_while_it_may_be_running() {
    for fault in [Fault::SlowCompletion, Fault::CutCompletion, Fault::GatewayTimeout] {
        let fixture = Fixture::start(fault);
        fixture.complete(&fixture.begin(&fixture.connect())).unwrap();
        fixture.assert_stored();
        assert_eq!(fixture.server.lock().completions, 1);
    }
}

#[test]
fn completion_that_has_had_no_effect_is_repeated() {
    let fixture = Fixture::start(Fault::DroppedCompletion);
    fixture.complete(&fixture.begin(&fixture.connect())).unwrap();
    fixture.assert_stored();
}

#[test]
fn completed_upload_is_not_aborted_although_the_server_lists_it() {
    for has_restarted in [false, true] {
        let fixture = Fixture::start(Fault::None);
        let bucket = fixture.connect();
        let upload = fixture.begin(&bucket);
        fixture.complete(&upload).unwrap();
        let copy = upload.copy().unwrap();
        upload.commit(&CommittedBlob { copy, ..fixture.committed }).unwrap();
        drop(upload);
        let bucket = if has_restarted { fixture.connect() } else { bucket };
        bucket.clean_up(&|_| Ok(([copy].into(), BTreeSet::new()))).unwrap();
        assert!(bucket.uploads.list_markers().unwrap().is_empty());
        assert_eq!(fixture.server.lock().aborts, 0);
    }
}

#[test]
fn late_part_is_verified_instead_of_failing_the_upload() {
    let fixture = Fixture::start(Fault::LatePart);
    fixture.complete(&fixture.begin(&fixture.connect())).unwrap();
    fixture.assert_stored();
    let server = fixture.server.lock();
    assert_eq!((server.completions, server.object_bytes_read), (2, 8 * MIB));
}

#[test]
fn late_part_with_other_bytes_is_detected_even_after_a_restart() {
    let fixture = Fixture::start(Fault::LatePartWithOtherBytes);
    fixture.server.lock().refuses_reads = true;
    let upload = fixture.begin(&fixture.connect());
    fixture.complete(&upload).unwrap_err();
    let saved = upload.save().unwrap();
    drop(upload);
    fixture.server.lock().refuses_reads = false;
    let resumed = fixture.connect().resume_upload(saved).unwrap();
    fixture.complete(&resumed).unwrap_err();
    assert!(resumed.is_lost());
    assert_eq!(fixture.server.lock().completions, 2);
}

#[test]
fn late_part_does_not_fail_a_backup() {
    let fixture = Fixture::start(Fault::LatePart);
    let folder = BucketFolder::connect(&fixture.config).unwrap();
    let upload = folder.start_upload("backup").unwrap();
    for (number, part) in ["first part", "second part"].into_iter().enumerate() {
        folder.put_part(&upload, number, part.into()).unwrap();
    }
    folder.complete_upload(&upload).unwrap();
    assert_eq!(fixture.server.lock().object.as_deref(), Some(&b"first partsecond part"[..]));
}

#[test]
fn parts_in_flight_delay_neither_other_parts_nor_a_small_write() {
    let fixture = Fixture::start(Fault::HeldParts);
    let bucket = fixture.connect();
    let uploads = Vec::from_iter((0..5).map(|_| fixture.begin(&bucket)));
    for upload in &uploads {
        upload.advance(&fixture.file, fixture.committed.size);
    }
    let has_all_parts = wait_until(|| fixture.server.lock().distinct_parts.len() >= 2 * uploads.len());
    assert!(has_all_parts && uploads.iter().all(|upload| upload.failure().is_none()));
    let (bytes, small, _) = content(2 * MIB, 2);
    let path = fixture.directory.path().join("small");
    fs::write(&path, bytes).unwrap();
    bucket.commit_staged(&path, &small).unwrap();
    assert_eq!(bucket.stored_part_bytes(), 0, "no part has ended");
    drop(uploads);
    fixture.server.lock().fault = Fault::None;
}
