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
        "docker.io/busybox:latest",
        "r.example/staging/api@D",
        "r.example/team/api:v1",
        "r.example/team/job:v3",
        "r.example/team/model:v2",
        "D",
    ];
    assert_eq!(names(&kubectl_json()), expected);
    assert_eq!(names(&kubectl_json().repeat(2)), expected);
    assert_eq!(names(&format!("# saved\n---\nspec: {}", kubectl_json().replace('\n', " "))), expected);
}

#[test]
fn image_is_found_in_any_field() {
    let id = &DIGEST[7..];
    for (object, expected) in [
        (json!({ "image": "r.example/a:1", "imageID": DIGEST }), "r.example/a:1 r.example/a@D D"),
        (json!({ "imageID": format!("docker://{DIGEST}") }), "D"),
        (json!({ "imageID": id }), id),
        (json!({ "imageName": "postgres:17" }), "docker.io/postgres:17"),
        (json!({ "sidecar_image": "[::1]:5000/a:1" }), "[::1]:5000/a:1"),
        (json!({ "image": { "repository": "r.example/a", "tag": 7 } }), "r.example/a:7"),
        (json!({ "image": { "registry": "r.example", "repository": "a/b", "tag": "1" } }), "r.example/a/b:1"),
        (json!({ "image": { "name": "r.example/a", "tag": format!("1@{DIGEST}") } }), "r.example/a:1 D"),
        (json!({ "image": { "repository": "r.example/a", "tag": "", "digest": DIGEST } }), "r.example/a@D D"),
        (json!({ "web": { "repository": "a/b", "tag": "1" } }), "docker.io/a/b:1"),
        (json!({ "image": "r.example/a", "imageTag": "1" }), "r.example/a:1"),
        (json!({ "baseImage": "r.example/a", "version": "1" }), "r.example/a:1 r.example/a:latest"),
        (json!({ "images": ["a:1", { "newName": "r.example/b", "newTag": "2" }] }), "docker.io/a:1 r.example/b:2"),
        (json!({ "args": ["--helper=r.example:5000/a:1,r.example/b:2"] }), "r.example/b:2 r.example:5000/a:1"),
        (
            json!({ "args": ["--image", "r.example/a", "--init-image=r.example/b"] }),
            "r.example/a:latest r.example/b:latest",
        ),
        (json!({ "image": "${WEB:-r.example/a:1}" }), "r.example/a:1"),
        (json!({ "env": [{ "name": "WORKER_IMAGE", "value": "r.example/a" }] }), "r.example/a:latest"),
        (json!({ "command": [format!("skopeo copy 'docker://r.example/a@{DIGEST}' dir:x")] }), "r.example/a@D"),
        (json!({ "data": { "config.yaml": format!("runner: r.example/a:1\nbase: b@{DIGEST}\n") } }), "r.example/a:1 D"),
        (json!({ "data": { "spec": { "containers": [{ "image": "a:1" }] } } }), "docker.io/a:1"),
        (json!({ "metadata": { "annotations": { "proxy": "{\"use\":\"r.example/a:1\"}" } } }), "r.example/a:1"),
        (json!({ "Image": DIGEST, "Config": { "Image": "r.example/a" } }), "r.example/a:latest D"),
        (json!({ "Image": "r.example/a", "RunningFor": "2 days ago" }), "r.example/a"),
    ] {
        assert_eq!(names(&object.to_string()).join(" "), expected, "{object}");
    }
}

#[test]
fn secrets_are_not_taken_for_images() {
    let secrets = [
        "hunter2",
        "admin:hunter2",
        "team/hunter2:1",
        "admin:hunter2@db.example/app:1",
        "postgres://admin:hunter2@db.example:5432/app",
        "https://hooks.example/services/hunter2:1",
        "hooks.example/services/hunter2",
        &DIGEST[7..],
    ];
    for secret in secrets {
        let object = json!({
            "metadata": { "annotations": { "note": secret } },
            "env": [{ "name": "IMAGE_PULL_TOKEN", "value": secret }],
            "args": ["--password", secret, format!("--token={secret}")],
            "data": { "password": secret },
            "imagePullSecret": secret,
            "image": { "repository": "r.example/a", "tag": "1", "password": secret },
            "logoImage": "https://admin:hunter2@cdn.example/logo",
            "nested": { "kind": "Secret", "stringData": { "hash": DIGEST, "name": "r.example/b:1" } },
        });
        assert_eq!(names(&object.to_string()), ["r.example/a:1"], "{secret}");
    }
}

#[test]
fn workload_that_waits_for_its_first_build_is_complete() {
    let waiting =
        json!({ "apiVersion": "apps/v1", "kind": "Deployment", "spec": { "containers": [{ "image": " " }] } });
    let list = json!({ "kind": "List", "items": [waiting, { "image": "r.example/a:1" }] }).to_string();
    let documents = "kind: Deployment\nspec: {containers: [{image: ' '}]}\n---\nspec: {image: r.example/a:1}";
    let custom = "apiVersion: gateway.example/v1\nkind: Deployment\n---\nspec: {image: r.example/a:1}";
    assert_eq!([names(&list), names(documents), names(custom)], [["r.example/a:1"]; 3]);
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
        assert_eq!(names(&format!("other: {value}\nimage: r.example/a")), ["r.example/a:latest"], "{value}");
    }
    let merged = "base: &base {image: r.example/a}\nweb:\n  <<: *base\n  image: r.example/b";
    assert_eq!(names(merged), ["r.example/a:latest", "r.example/b:latest"]);
    assert_eq!(names(&"---\nspec: {image: r.example/a}\n".repeat(2000)), ["r.example/a:latest"]);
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
