//! Checks that parser memory is bounded by a multiple of the input size. The test has its own binary because it
//! measures the peak RSS of the process.

use domain::limits::{MANIFEST_BYTES_MAX, REQUEST_HEAD_BYTES_MAX};
use domain::manifest::{index_entries, parse};
use domain::media_type::{OCI_INDEX, OCI_MANIFEST};
use domain::query::Query;
use domain::{entity_tag, path};
use test_support::skip::{Requirement, skip};

/// Bytes of memory allowed per input byte. Escaped strings are the worst case: the JSON parser and our code each hold
/// an unescaped copy.
const AMPLIFICATION_MAX: usize = 2;

/// Peak resident memory in bytes, or `None` without procfs.
fn peak_rss() -> Option<usize> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    line.trim().strip_suffix(" kB")?.parse::<usize>().ok().map(|kib| kib * 1024)
}

/// Concatenates `before`, as many numbered elements as fit in `bytes`, and `after`.
fn fill_to_size(bytes: usize, before: &str, after: &str, element: impl Fn(usize) -> String) -> String {
    let mut text = before.to_owned();
    for number in 0.. {
        let element = element(number);
        if text.len() + element.len() + after.len() > bytes {
            break;
        }
        text.push_str(&element);
    }
    text + after
}

fn worst_case_bodies() -> Vec<(&'static str, String)> {
    let digest = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
    let index = r#"{"schemaVersion":2,"manifests":[]"#;
    let build = |before: &str, after: &str, element: &dyn Fn(usize) -> String| {
        fill_to_size(MANIFEST_BYTES_MAX, before, after, element)
    };
    let listed = format!(r#"{{"manifests":[{{"mediaType":"m","digest":"{digest}","size":1,"annotations":{{"":"""#);
    let escapes = |_| r"\n".repeat(500);
    vec![
        (
            "annotations",
            build(&format!(r#"{index},"annotations":{{"":"""#), "}}", &|number| format!(r#","{number:x}":"""#)),
        ),
        ("annotations of an entry", build(&listed, "}}]}", &|number| format!(r#","{number:x}":"""#))),
        ("schemaVersion as an array", build(r#"{"schemaVersion":[0"#, "]}", &|_| ",0".repeat(500))),
        (
            "schemaVersion as an object",
            build(r#"{"schemaVersion":{"":0"#, "}}", &|number| format!(r#","{number:x}":0"#)),
        ),
        ("deeply nested unknown field", build(&format!(r#"{index},"x":"#), "", &|_| "[".repeat(1000))),
        (
            "descriptors",
            build(r#"{"schemaVersion":2,"manifests":[{}"#, "]}", &|number| {
                format!(r#",{{"digest":"sha256:{number:064x}","size":1}}"#)
            }),
        ),
        (
            "urls",
            build(&format!(r#"{{"manifests":[],"layers":[{{"digest":"{digest}","size":1,"urls":[0"#), "]}]}", &|_| {
                ",0".to_owned()
            }),
        ),
        ("escaped annotation", build(&format!(r#"{index},"annotations":{{"":""#), r#""}}"#, &escapes)),
        ("escaped artifactType", build(&format!(r#"{index},"artifactType":""#), r#""}"#, &escapes)),
    ]
}

#[test]
fn parser_memory_is_proportional_to_input() {
    let (bodies, Some(start)) = (worst_case_bodies(), peak_rss()) else {
        skip(Requirement::Procfs, "the peak of a process's memory is read from /proc");
        return;
    };
    let limit = AMPLIFICATION_MAX * MANIFEST_BYTES_MAX;
    for (name, body) in &bodies {
        assert!(body.len() > MANIFEST_BYTES_MAX / 2, "{name} is too small to test the limit");
        for content_type in [OCI_INDEX, OCI_MANIFEST] {
            let _ = parse(body.as_bytes(), Some(content_type));
        }
        let _ = index_entries(body.as_bytes());
        let used = peak_rss().expect("procfs is still readable") - start;
        println!("{name}: at most {} KiB so far", used / 1024);
        assert!(used <= limit, "{name} took {used} bytes");
    }
    let head = fill_to_size(REQUEST_HEAD_BYTES_MAX, "", "", |_| "&a".to_owned());
    assert!(
        Query::parse(&head).pairs().len() > 1000
            && path::parse(&head).is_none()
            && entity_tag::split_list(&head).len() == 1
    );
    assert!(
        peak_rss().expect("procfs is still readable") - start <= limit,
        "parsing a request head used more memory than a manifest may"
    );
}
