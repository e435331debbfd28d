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
    for text in [KUBECTL_YAML.to_owned(), KUBECTL_YAML.replace('\n', "\r\n"), KUBECTL_YAML.repeat(2)] {
        assert_eq!(names(&text), expected);
    }
    let documents = "---\n# empty\n---\nkind: Pod\nx: &name r.example/team/api:v1\nspec: {containers: [{image: *name}]}\n\
                     ---\nkind: ConfigMap\ndata: {image: other}\n---\nservices:\n  web:\n    image: r.example/team/web:v2";
    assert_eq!(names(documents), expected);
}

#[test]
fn names_are_read_as_tools_print_them() {
    for text in [
        "a.example/x:1\nb:2\n",
        "a.example/x:1 b:2",
        "```text\na.example/x:1 b:2\n```\n",
        "[a.example/x:1 b:2]",
        "IMAGE\r\na.example/x:1,b:2\r\n<none>\r\n",
        "      3 a.example/x:1\n     12 b:2\n",
        "# production\n- a.example/x:1 # the API\n- 'b:2'\n",
        "    image: a.example/x:1\n  - image: \"b:2\"\n",
        "  \"image\": \"a.example/x:1\",\n  \"image\": \"b:2\",\n",
        "    Image:     b:2\n    Image ID:  docker-pullable://a.example/x:1\n",
        "\"a.example/x:1\"\n\"b:2\"\n",
        "[\"a.example/x:1\", \"b:2\"]",
    ] {
        assert_eq!(names(text), ["a.example/x:1", "b:2"], "{text}");
    }
    assert_eq!(names("[::1]:5000/x:1"), ["[::1]:5000/x:1"]);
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
        (&format!("a0: &a0 [x, x]\n{}", String::from_iter(laughs)), "aliases"),
        (&format!("a: {}", "[".repeat(200)), "nested"),
    ] {
        assert!(parse(text).unwrap_err().contains(problem), "{text}: {:?}", parse(text));
    }
}
