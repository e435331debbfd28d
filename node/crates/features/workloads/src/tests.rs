//! Tests the forms of input, and their errors.

use serde_json::json;

use super::*;

const DIGEST: &str = "sha256:1111111111111111111111111111111111111111111111111111111111111111";

fn names(text: &str) -> Vec<String> {
    parse(text).unwrap().into_iter().map(|name| name.replace(DIGEST, "D")).collect()
}

fn kubectl_json() -> String {
    let pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": "api", "annotations": { "image": "a picture" } },
        "spec": {
            "initContainers": [{ "name": "init", "image": "busybox" }],
            "containers": [{ "name": "api", "image": "r.example/team/api:v1" }],
            "volumes": [{ "name": "model", "image": { "reference": "r.example/team/model:v2" } }],
        },
        "status": { "containerStatuses": [
            { "name": "api", "image": DIGEST, "imageID": format!("docker-pullable://r.example/staging/api@{DIGEST}") },
        ] },
    });
    let template = json!({ "spec": { "containers": [{ "name": "job", "image": "r.example/team/job:v3" }] } });
    let job = json!({ "kind": "CronJob", "spec": { "jobTemplate": { "spec": { "template": template } } } });
    serde_json::to_string_pretty(&json!({ "apiVersion": "v1", "items": [pod, job], "kind": "List" })).unwrap()
}

const KUBECTL_YAML: &str = "\
apiVersion: v1
items:
- apiVersion: apps/v1
  kind: Deployment
  spec:
    template:
      spec:
        containers:
        - image: r.example/team/api:v1
- apiVersion: v1
  kind: Pod
  spec:
    containers:
    - image: \"r.example/team/web:v2\"
kind: List
";

#[test]
fn objects_give_template_tags_and_running_digests() {
    let expected = [
        "docker.io/busybox",
        "r.example/staging/api@D",
        "r.example/team/api:v1",
        "r.example/team/api@D",
        "r.example/team/job:v3",
        "r.example/team/model:v2",
    ];
    assert_eq!(names(&kubectl_json()), expected);
    assert_eq!(names(&kubectl_json().repeat(2)), expected);
    assert_eq!(names(&format!("# saved\n---\nspec: {}", kubectl_json().replace('\n', " "))), expected);
}

#[test]
fn yaml_lists_documents_and_aliases_are_read() {
    let expected = ["r.example/team/api:v1", "r.example/team/web:v2"];
    for text in [KUBECTL_YAML.to_owned(), KUBECTL_YAML.replace('\n', "\r\n"), [KUBECTL_YAML; 2].join("---\n")] {
        assert_eq!(names(&text), expected);
    }
    let documents = "---\n# empty\n\
                     ---\nkind: Pod\nx: &name r.example/team/api:v1\nspec: {containers: [{image: *name}]}\n\
                     ---\nkind: ConfigMap\ndata: {image: other}\n\
                     ---\nservices:\n  web:\n    image: r.example/team/web:v2";
    assert_eq!(names(documents), expected);
}

#[test]
fn unusual_yaml_beside_an_image_is_accepted() {
    let aliases = format!("[&a x{}]", ", *a".repeat(500));
    let nested = format!("{}{}", "[".repeat(90), "]".repeat(90));
    for value in ["{9000: a, null: b, on: c}", "[.inf, 12e45678]", "!Ref a", "!!binary /w==", &aliases, &nested] {
        assert_eq!(names(&format!("other: {value}\nimage: r.example/a")), ["r.example/a"], "{value}");
    }
    let merged = "base: &base {image: r.example/a}\nweb:\n  <<: *base\n  image: r.example/b";
    assert_eq!(names(merged), ["r.example/a", "r.example/b"]);
    assert_eq!(names(&"---\nspec: {image: r.example/a}\n".repeat(2000)), ["r.example/a"]);
}

#[test]
fn every_word_of_a_list_is_a_name() {
    for text in [
        "a.example/x:1\nb:2\n\n",
        "a.example/x:1 b:2",
        "a.example/x:1,\r\nb:2\r\n",
        "# production\na.example/x:1 # the API\nb:2\n",
        "# production\ra.example/x:1 # the API\rb:2\r",
        "[\"a.example/x:1\", \"b:2\"]",
    ] {
        assert_eq!(names(text), ["a.example/x:1", "b:2"], "{text}");
    }
    assert_eq!(names("[::1]:5000/x:1"), ["[::1]:5000/x:1"]);
}

#[test]
fn decorated_names_are_refused_with_their_line() {
    for text in ["```\na:1\n```", "[a:1 b:2]", "IMAGE\na:1", "<none>", "- a:1", "  image: a:1", "\"a:1\""] {
        assert!(parse(text).is_err_and(|problem| problem.starts_with("line 1: ")), "{text}: {:?}", parse(text));
    }
}

#[test]
fn every_truncation_of_a_list_is_an_error() {
    for text in [&kubectl_json(), KUBECTL_YAML.trim_end()] {
        // The first letters of a key are a valid name.
        for length in (0..text.len()).filter(|length| !(1..4).contains(length)) {
            assert!(parse(&text[..length]).is_err(), "{}", &text[..length]);
        }
    }
}

#[test]
fn other_input_is_an_error() {
    let laughs = (0..30).map(|level| format!("a{}: &a{0} [*a{level}, *a{level}]\n", level + 1));
    for (text, problem) in [
        (" \n# nothing\n", "names no image"),
        (r#"{"items": [], "kind": "List"}"#, "names no image"),
        (r#"{"items": [{"image": "a"}], "metadata": {"continue": "x"}}"#, "one page"),
        (r#"{"kind": "Status", "message": "forbidden"}"#, "forbidden"),
        ("a:1\nteam/api@sha256:12", "line 2"),
        ("No resources found", "line 1"),
        ("NAME READY\napi 1/1", "line 1"),
        ("error: You must be logged in", "names no image"),
        ("kind: Pod\nspec: {containers: [{image: a}]}\n---\nkind: Deployment\nspec:\n", "truncated"),
        ("kind: Pod\nspec: {containers: [{image: a}]}\n---\napiVersion:", "truncated"),
        (&KUBECTL_YAML.repeat(2), "duplicate"),
        (&format!("a0: &a0 [x, x]\n{}", String::from_iter(laughs)), "budget"),
        (&format!("a: &a {}\nb: [{}]", "x".repeat(1 << 16), "*a,".repeat(300)), "budget"),
        (&format!("a: {}{}", "[".repeat(200), "]".repeat(200)), "Depth"),
    ] {
        assert!(parse(text).unwrap_err().contains(problem), "{text}: {:?}", parse(text));
    }
}
