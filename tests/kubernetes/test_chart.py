"""What Helm and the Kubernetes control plane make of the chart."""

import json
import re
import tomllib
import unittest
from pathlib import Path

import yaml
from control_plane import CHART, HELMS, NamespaceTest, Object, previous_chart
from local_cluster import CommandFailed, output, run, until
from sandbox import new_directory

EVERYTHING = yaml.safe_load(Path(__file__).with_name("everything.yaml").read_text())
EXAMPLES = re.findall(r"```yaml\n(.*?)```", Path("docs/operating/kubernetes.md").read_text(), re.DOTALL)
PODS = {
    "0": {"zone": "a"},
    "1": {"peerAddress": "paris-1.peers.example.com:7443", "peerService": {"annotations": {"example.com/ip": "1"}}},
    "2": {"peerAddress": "[2001:db8::2]:7443", "member": "spare", "zone": "c"},
}
THREE_PODS = EVERYTHING | {"replicas": 3, "pods": PODS}
SCANNER = {"enabled": True, "trivyImage": "images.example.com/trivy:1", "passwordSecret": {"name": "scanner"}}
SHARED: Object = {"replicas": 3, "bootstrap": {"secret": {"name": "longshore"}}}
RECORD = "configmap/longshore-paris-cluster"
BALANCERS = Path("config/helm/values")
# What each file there leaves to the user.
BALANCER_SETTINGS = {
    "alb": "ingress.hosts={example.com}",
    "gateway": "httpRoute.hosts={example.com},httpRoute.parentRefs[0].name=public",
    "gke": "ingress.hosts={example.com},ingress.tlsSecretName=tls",
    "nlb": "publicUrl=https://example.com,tls.secretName=tls",
    "traefik": "ingress.hosts={example.com},ingress.tlsSecretName=tls",
}
VALUE_SETS = [
    {},
    EVERYTHING,
    THREE_PODS,
    {"persistence": {"existingClaim": "123"}, "serviceAccount": {"create": False}, "listenAddress": "::"},
    {"tls": {"clusterCertificate": True}, "service": {"type": "NodePort", "nodePort": 30500}},
    {"scanner": SCANNER},
    *map(yaml.safe_load, EXAMPLES),
]
# Each --set argument, with a part of its error.
INVALID = {
    "replicas=0": "replicas",
    "replicas=6": "replicas",
    "scanner.enabled=true": "scanner.trivyImage",
    "pods.first.zone=a": "first",
    "pods.1.member=Paris": "member",
    "replicas=2,pods.1.member=paris": "set pods.1.member",
    f"replicas=2,region={'a' * 31}": "set pods.1.member",
    "replicas=2,peerAddress=paris:7000": "set pods.1.peerAddress",
    "replicas=2,peerAddress=paris:7000,pods.1.peerAddress=paris:7000": "set pods.1.peerAddress",
    "replicas=2,persistence.existingClaim=data": "cannot share persistence.existingClaim",
    "replicas=2,bootstrap.mode=join,bootstrap.peers={longshore-paris-peer-1:7000}": "bootstrap.peers names no other",
    "replicas=2,bootstrap.mode=join,bootstrap.witness=true,bootstrap.peers={tokyo:7000}": "a witness has one member",
    "replicas=2,config.bootstrap.member=paris": "bootstrap.member is already set",
    "replicas=2,extraEnv[0].name=LONGSHORE_PEER_ADDRESS": "the same identity",
    "replicas=2,extraArgs={--config=node.toml}": "each pod's own file",
    "replicas=2,maintenance.enabled=true,maintenance.pod=2,maintenance.args={compact}": "names no pod",
    "region=Paris": "region",
    "bootstrap.mode=create": "mode",
    "bootstrap.secret=text": "secret",
    "bootstrap.secret.name=longshore,clusterRecord.enabled=false": "without the cluster record",
    "admin.passwordSecret.name=admin": "set bootstrap.secret.name",
    "settings.policy.prefix=shop": "policy",
    "replicas=3,scaleDownGuard.confirmedReplicas=1": "set it to 0",
    "httpRoute.enabled=true": "httpRoute.parentRefs",
    "bootstrap.token=secret": "token",
    "bootstrap.peers={tokyo}": "peers",
    "bootstrap.initBefore=tomorrow": "initBefore",
    "bootstrap.mode=join": "bootstrap.peers names no other",
    "bootstrap.mode=init,bootstrap.peers={tokyo:7000}": "--set bootstrap.initBefore=20",
    "bootstrap.witness=true": "bootstrap.mode=join",
    "persistence.size=10GB": "size",
    "publicUrl=registry.example.com": "publicUrl",
    "service.port=70000": "port",
    "service.type=LoadBalancer": "plain HTTP",
    "ingress.enabled=true": "ingress.hosts",
    "ingress.enabled=true,ingress.hosts={example.com}": "plain HTTP",
    "tls.secretName=tls,tls.clusterCertificate=true": "set only one",
    "containerPorts.dns=53": "dns",
    "containerPorts.peer=5000": "containerPorts are equal",
    "bucket.url=ftp://blobs": "url",
    "bucket.credentialsSecret.name=bucket": "without bucket.url",
    "backup.keySecret.name=key": "backup.bucket",
    "backup.bucket=s3://backups,backup.existingClaim=backups": "set only one",
    "tracing.sampleRatio=2": "sampleRatio",
    "config.logs.level=debug": "logs",
    "config.storage.data=/data": "storage.data is already set",
    "initContainers[0].name=helper": "image",
    "maintenance.args={compact}": "needs a stopped node",
}


def render(values: Object, *flags: str) -> str:
    return output(HELMS[0], "template", "paris", CHART, "--values=-", *flags, stdin=json.dumps(values))


def pod_spec(values: Object) -> Object:
    return yaml.safe_load(render(values, "--show-only=templates/statefulset.yaml"))["spec"]["template"]["spec"]


def environment(values: Object) -> dict[str, str]:
    return {entry["name"]: entry["value"] for entry in pod_spec(values)["containers"][0]["env"]}


def objects(values: Object, kind: str, chart: Path = CHART) -> list[Object]:
    text = output(HELMS[0], "template", "paris", chart, "--namespace=test", "--values=-", stdin=json.dumps(values))
    return [item for item in yaml.safe_load_all(text) if item and item["kind"] == kind]


def pod_files(values: Object) -> list[Object]:
    [config_map] = [item for item in objects(values, "ConfigMap") if item["metadata"]["name"].endswith("-pods")]
    return [tomllib.loads(config_map["data"][f"longshore-paris-{number}.toml"]) for number in range(values["replicas"])]


def behind(balancer: str, *flags: str) -> dict[str, Object]:
    """The objects without a suffix in their name, by kind."""
    text = render({}, f"--values={BALANCERS / balancer}.yaml", "--set", BALANCER_SETTINGS[balancer], *flags)
    return {item["kind"]: item for item in yaml.safe_load_all(text) if item["metadata"]["name"] == "longshore-paris"}


class Templates(unittest.TestCase):
    def test_every_value_set_passes_strict_lint(self) -> None:
        for helm in HELMS:
            for values in VALUE_SETS:
                report = output(helm, "lint", "--strict", CHART, "--values=-", stdin=json.dumps(values))
                self.assertIn(" 0 chart(s) failed", report)

    def test_invalid_values_are_refused_by_name(self) -> None:
        for argument, error in INVALID.items():
            with self.subTest(argument), self.assertRaisesRegex(CommandFailed, re.escape(error)):
                render({}, "--set", argument)

    def test_chart_has_the_version_of_the_programs(self) -> None:
        version = tomllib.loads(Path("Cargo.toml").read_text())["workspace"]["package"]["version"]
        chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual((chart["version"], chart["appVersion"]), (version, version))

    def test_large_zero_and_false_values_reach_the_node(self) -> None:
        storage = {"cache_bytes": 10**13, "hot_bytes": 0, "bucket_cached": False}
        variables = environment({"config": {"storage": storage}})
        values = [variables[f"LONGSHORE_STORAGE_{key.upper()}"] for key in storage]
        self.assertEqual(values, ["10000000000000", "0", "false"])

    def test_text_is_not_interpreted_by_helm_or_kubernetes(self) -> None:
        variables = environment({"config": {"tracing": {"service_name": 'a: "{{ b }}"\n$(HOME)'}}})
        self.assertEqual(variables["LONGSHORE_TRACING_SERVICE_NAME"], 'a: "{{ b }}"\n$$(HOME)')

    def test_config_takes_every_section_of_the_node(self) -> None:
        schema = json.loads((CHART / "values.schema.json").read_text())
        sections = re.findall(r"^\[([a-z]+)\]", Path("config/node.example.toml").read_text(), re.MULTILINE)
        self.assertEqual(schema["definitions"]["section"]["enum"], sorted(sections))

    def test_scanner_is_in_no_service_and_has_no_service_account(self) -> None:
        [deployment] = objects({"scanner": SCANNER}, "Deployment")
        pod = deployment["spec"]["template"]
        self.assertNotIn("serviceAccountName", pod["spec"])
        for service in objects({"scanner": SCANNER}, "Service"):
            self.assertFalse(service["spec"]["selector"].items() <= pod["metadata"]["labels"].items())

    def test_only_the_named_sources_reach_the_metrics_port(self) -> None:
        def sources(policy: Object | None) -> list[object]:
            [rendered] = objects({"networkPolicy": policy}, "NetworkPolicy")
            rules = rendered["spec"]["ingress"]
            return [rule.get("from") for rule in rules if any(port["port"] == 5100 for port in rule["ports"])]

        monitoring = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}
        prometheus = {"podSelector": {"matchLabels": {"app": "prometheus"}}}
        self.assertEqual(sources({}), [[monitoring]])
        self.assertEqual(sources(None), [[monitoring]])
        self.assertEqual(sources({"metricsFrom": [prometheus]}), [[prometheus]])
        self.assertEqual(sources({"metricsFrom": []}), [])

    def test_backup_destination_creates_a_key_unless_one_is_given(self) -> None:
        backup = {"bucket": "s3://backups/paris"}
        [created] = objects({"backup": backup}, "Secret")
        self.assertTrue(created["immutable"])
        volumes = pod_spec({"backup": backup})["volumes"]
        self.assertIn(created["metadata"]["name"], [volume.get("secret", {}).get("secretName") for volume in volumes])
        self.assertIn("LONGSHORE_BACKUP_KEY_FILE", environment({"backup": backup}))
        self.assertEqual(objects({"backup": backup | {"keySecret": {"name": "keys"}}}, "Secret"), [])
        self.assertEqual(objects({}, "Secret"), [])

    def test_destructive_job_has_an_id(self) -> None:
        [job] = objects({"maintenance": {"enabled": True, "args": ["recover", "--yes"]}}, "Job")
        variable = {"name": "MAINTENANCE_JOB_ID", "value": job["metadata"]["annotations"]["longshore/job-id"]}
        self.assertIn(variable, job["spec"]["template"]["spec"]["containers"][0]["env"])

    def test_services_add_no_variables(self) -> None:
        self.assertIs(pod_spec({})["enableServiceLinks"], False)

    def test_init_container_is_restricted_unless_it_has_its_own_security_context(self) -> None:
        own = {"name": "own", "image": "example.com/own", "securityContext": {"runAsUser": 7}}
        spec = pod_spec({"initContainers": [{"name": "plain", "image": "example.com/plain"}, own]})
        contexts = [container["securityContext"] for container in spec["initContainers"]]
        self.assertEqual(contexts, [spec["containers"][0]["securityContext"], {"runAsUser": 7}])

    def test_values_of_the_previous_chart_give_the_same_workloads(self) -> None:
        maintenance = {"maintenance": {"enabled": True, "args": ["compact"]}}
        join = {"bootstrap": {"mode": "join", "peers": ["tokyo:7000"]}}
        for values in ({}, EVERYTHING, join, THREE_PODS, {"replicas": 3}):
            # A changed Job would run its command again.
            for kind, given in (("StatefulSet", values), ("Job", values | maintenance)):
                [old] = objects(given, kind, previous_chart())
                [new] = objects(given, kind)
                # Only the readiness probe has a new path.
                expected = json.loads(json.dumps(old["spec"]).replace('"/readyz"', '"/readyz/region"'))
                self.assertEqual(new["spec"], expected)

    def test_shared_secret_lets_any_pod_create_the_cluster_unless_there_are_peers(self) -> None:
        for bootstrap, modes in [
            ({}, ["init"] * 3),
            ({"peers": ["longshore-paris-peer:7000"]}, ["init"] * 3),
            ({"peers": ["tokyo:7000"]}, ["join"] * 3),
            ({"mode": "manual"}, ["manual", "join", "join"]),
        ]:
            files = pod_files(SHARED | {"bootstrap": SHARED["bootstrap"] | bootstrap})
            self.assertEqual([file["bootstrap"]["mode"] for file in files], modes)

    def test_new_replicas_restart_no_pod_but_new_peers_do(self) -> None:
        peers = {"bootstrap": SHARED["bootstrap"] | {"mode": "init", "peers": ["tokyo:7000"]}}
        changes = [{"replicas": 1}, {}, peers]
        one, three, other = (objects(SHARED | change, "StatefulSet")[0]["spec"]["template"] for change in changes)
        self.assertEqual(one, three)
        self.assertNotEqual(three, other)

    def test_settings_reach_the_node_as_json_or_as_text(self) -> None:
        def rendered(settings: Object | str) -> str:
            text = render({"settings": settings}, "--show-only=templates/settings.yaml")
            return yaml.safe_load(text)["data"]["longshore-settings"]

        settings = {"policy": [{"prefix": "", "quota": {"tags": 10**7}}], "webhook": []}
        self.assertEqual(json.loads(rendered(settings), parse_float=str), settings)
        text = Path("config/settings.example.toml").read_text()
        self.assertEqual(rendered(text), text)

    def test_every_variable_is_a_key_of_the_node(self) -> None:
        known = {"LONGSHORE_ENDPOINTS", "LONGSHORE_HOME", "LONGSHORE_CONFIG", "STATEFULSET_POD"}
        for section in Path("config/node.example.toml").read_text().split("\n[")[1:]:
            keys = re.findall(r"^#?(\w+) = ", section, re.MULTILINE)
            known |= {f"LONGSHORE_{section.split(']')[0]}_{key}".upper() for key in keys}
        values = SHARED | {"settings": {"webhook": []}, "settingsPrune": True}
        for spec in (pod_spec(values), behind("gke")["StatefulSet"]["spec"]["template"]["spec"]):
            self.assertEqual({entry["name"] for entry in spec["containers"][0]["env"]} - known, set())

    def test_every_load_balancer_gets_an_https_url_and_time_to_drain(self) -> None:
        for file in BALANCERS.glob("*.yaml"):
            spec = behind(file.stem)["StatefulSet"]["spec"]["template"]["spec"]
            variables = {entry["name"]: entry["value"] for entry in spec["containers"][0]["env"]}
            self.assertEqual(variables["LONGSHORE_HTTP_PUBLIC_URL"], "https://example.com")
            lame_duck = int(variables["LONGSHORE_SHUTDOWN_LAME_DUCK"].removesuffix("s"))
            self.assertGreaterEqual(spec["terminationGracePeriodSeconds"], lame_duck + 65)

    def test_gke_checks_readiness_on_the_registry_port(self) -> None:
        found = behind("gke", "--set=containerPorts.registry=8443,tls.secretName=tls")
        check = found["BackendConfig"]["spec"]["healthCheck"]
        self.assertEqual([check[key] for key in ("type", "port", "requestPath")], ["HTTPS", 8443, "/readyz/region"])
        link = found["Service"]["metadata"]["annotations"]["cloud.google.com/backend-config"]
        self.assertEqual(json.loads(link), {"default": "longshore-paris"})

    def test_balancer_speaks_tls_to_pods_with_a_certificate_or_is_refused(self) -> None:
        annotations = behind("alb", "--set=tls.secretName=tls")["Ingress"]["metadata"]["annotations"]
        for purpose in ("backend", "healthcheck"):
            self.assertEqual(annotations[f"alb.ingress.kubernetes.io/{purpose}-protocol"], "HTTPS")
        with self.assertRaisesRegex(CommandFailed, "Traefik speaks plain HTTP"):
            behind("traefik", "--set=tls.secretName=tls")
        nginx = behind("traefik", "--set=tls.secretName=tls,ingress.className=nginx")["Ingress"]
        self.assertEqual(nginx["metadata"]["annotations"]["nginx.ingress.kubernetes.io/backend-protocol"], "HTTPS")

    def test_gateway_before_pods_with_a_certificate_causes_a_warning(self) -> None:
        flags = ("--dry-run=client", f"--values={BALANCERS}/gateway.yaml", "--set", BALANCER_SETTINGS["gateway"])
        for has_policy in (False, True):
            settings = f"--set=tls.secretName=tls,httpRoute.backendTls={json.dumps(has_policy)}"
            text = output(HELMS[0], "install", "paris", CHART, *flags, settings)
            self.assertIn("kind: HTTPRoute", text)
            self.assertEqual("a Gateway speaks plain HTTP" in text, not has_policy)

    def test_route_can_omit_its_filter(self) -> None:
        for is_on in (True, False):
            [rule] = behind("gateway", f"--set=httpRoute.removeHeaders={is_on}")["HTTPRoute"]["spec"]["rules"]
            self.assertEqual("filters" in rule, is_on)

    def test_dns_can_have_a_service_for_each_protocol(self) -> None:
        dns = {"enabled": True, "separateTcpService": True, "service": {"loadBalancerIP": "192.0.2.8"}}
        specs = [item["spec"] for item in objects({"dns": dns}, "Service") if "loadBalancerIP" in item["spec"]]
        self.assertEqual(sorted([port["protocol"] for port in spec["ports"]] for spec in specs), [["TCP"], ["UDP"]])

    def test_route_has_no_request_timeout(self) -> None:
        [rule] = behind("gateway")["HTTPRoute"]["spec"]["rules"]
        self.assertEqual(rule["timeouts"], {"request": "0s"})

    def test_only_the_first_pod_may_create_a_cluster_and_it_asks_its_siblings(self) -> None:
        first, *others = [file["bootstrap"] for file in pod_files(THREE_PODS)]
        siblings = [f"longshore-paris-peer-{number}.test.svc.cluster.local:7443" for number in (1, 2)]
        self.assertEqual((first["mode"], first["peers"]), ("init", [*siblings, "tokyo.peers.example.com:7443"]))
        self.assertEqual([other["mode"] for other in others], ["join", "join"])

    def test_each_pod_has_its_own_name_zone_and_address(self) -> None:
        files = pod_files(THREE_PODS)
        self.assertEqual([file["bootstrap"].get("member") for file in files], [None, "paris-1", "spare"])
        self.assertEqual([file["bootstrap"].get("zone") for file in files], ["a", None, "c"])
        addresses = [EVERYTHING["peerAddress"], PODS["1"]["peerAddress"], PODS["2"]["peerAddress"]]
        self.assertEqual([file["peer"]["address"] for file in files], addresses)

    def test_no_variable_overrides_a_key_of_a_pod_file(self) -> None:
        variables = {entry["name"] for entry in pod_spec(THREE_PODS)["containers"][0]["env"]}
        for file in pod_files(THREE_PODS):
            keys = {f"LONGSHORE_{section}_{key}".upper() for section in file for key in file[section]}
            self.assertEqual(keys & variables, set())

    def test_each_peer_service_selects_one_pod_and_has_its_own_node_port(self) -> None:
        pods = {"2": {"peerService": {"nodePort": 30702}}}
        values = {"replicas": 3, "peerService": {"type": "NodePort", "nodePort": 30700}, "pods": pods}
        specs = {service["metadata"]["name"]: service["spec"] for service in objects(values, "Service")}
        for number, (suffix, port) in enumerate([("", 30700), ("-1", None), ("-2", 30702)]):
            spec = specs[f"longshore-paris-peer{suffix}"]
            self.assertEqual(spec["selector"]["statefulset.kubernetes.io/pod-name"], f"longshore-paris-{number}")
            self.assertEqual(spec["ports"][0].get("nodePort"), port)

    def test_siblings_are_spread_across_zones(self) -> None:
        [constraint] = pod_spec({"replicas": 3})["topologySpreadConstraints"]
        self.assertEqual(constraint["topologyKey"], "topology.kubernetes.io/zone")

    def test_only_ready_siblings_get_dns_queries(self) -> None:
        [service] = [item for item in objects(THREE_PODS, "Service") if item["metadata"]["name"].endswith("-dns")]
        self.assertNotIn("publishNotReadyAddresses", service["spec"])

    def test_each_pod_is_scraped_under_its_member_name_and_address(self) -> None:
        [monitor] = objects(THREE_PODS, "ServiceMonitor")
        rules = monitor["spec"]["endpoints"][0]["relabelings"]
        labels = {rule["targetLabel"]: rule["replacement"] for rule in rules if rule.get("regex") == "longshore-paris-2"}
        self.assertEqual(labels, {"member": "spare", "instance": PODS["2"]["peerAddress"]})

    def test_maintenance_job_has_the_volume_and_address_of_its_pod(self) -> None:
        [job] = objects(THREE_PODS | {"maintenance": {"enabled": True, "args": ["compact"], "pod": 1}}, "Job")
        spec = job["spec"]["template"]["spec"]
        volume = {"name": "data", "persistentVolumeClaim": {"claimName": "data-longshore-paris-1"}}
        self.assertIn(volume, spec["volumes"])
        self.assertIn({"name": "LONGSHORE_PEER_ADDRESS", "value": PODS["1"]["peerAddress"]}, spec["containers"][0]["env"])


class ApiServer(NamespaceTest):
    def test_every_value_set_passes_a_server_side_dry_run(self) -> None:
        apply = ["apply", "--dry-run=server", "--validate=strict", "--warnings-as-errors", "--filename=-"]
        for values in VALUE_SETS:
            self.assertIn("statefulset", self.kubectl(*apply, stdin=render(values, "--namespace", self.namespace)))

    def test_restricted_namespace_admits_the_pod_only_with_its_security_context(self) -> None:
        self.deploy("paris", EVERYTHING)
        self.pod("paris")
        self.deploy("tokyo", {"securityContext": {"allowPrivilegeEscalation": True}})
        until("tokyo's pod is refused", lambda: "violates PodSecurity" in self.kubectl("get", "events"))

    def test_upgrade_to_another_version_and_values_replaces_a_pod_that_is_not_ready(self) -> None:
        directory = new_directory()
        run(HELMS[0], "package", CHART, "--version=99.0.0+build", "--app-version=99.0.0", "--destination", directory)
        for release, helm in zip(("paris", "tokyo"), HELMS, strict=True):
            self.deploy(release, {}, helm=helm)
            self.report_status(release, is_ready=False)
            before = self.pod(release)["spec"]["containers"]
            self.deploy(release, EVERYTHING, chart=next(directory.iterdir()), helm=helm)
            self.assertRegex(self.pod(release)["spec"]["containers"][0]["image"], ":99.0.0$")
            run(helm, "rollback", release, "--namespace", self.namespace)
            self.assertEqual(self.pod(release)["spec"]["containers"], before)

    def test_every_value_set_upgrades_to_the_next(self) -> None:
        for release, helm in zip(("paris", "virginia"), HELMS, strict=True):
            for values in VALUE_SETS:
                if "existingClaim" not in values.get("persistence", {}) and "scaleDownGuard" not in values:
                    self.assertIn("STATUS: deployed", self.deploy(release, values, "--reset-values", helm=helm))

    def test_options_of_the_manual_change_the_replicas_after_kubectl_scale(self) -> None:
        manual = Path("docs/operating/kubernetes.md").read_text()
        [options] = re.findall(r'upgrade\(\) \{ helm .* config/helm/longshore (.*) "\$@"', manual)
        self.deploy("paris", SHARED)
        for values, replicas in (({"replicas": 3}, 3), ({"maintenance": {"enabled": True}}, 0)):
            self.kubectl("scale", "statefulset/longshore-paris", "--replicas=1")
            self.deploy("paris", values, *options.split())
            self.assertEqual(self.get("statefulset/longshore-paris")["spec"]["replicas"], replicas)

    def test_second_release_with_the_same_secret_needs_a_peer(self) -> None:
        self.deploy("paris", SHARED)
        with self.assertRaisesRegex(CommandFailed, "bootstrap.peers={longshore-paris-peer:7000}"):
            self.deploy("tokyo", SHARED)
        self.deploy("tokyo", SHARED, "--set=bootstrap.peers={longshore-paris-peer:7000}")
        self.deploy("staging", SHARED, "--set=bootstrap.secret.name=other")

    def test_new_volume_size_prints_the_command_that_applies_it(self) -> None:
        self.deploy("paris", {})
        self.assertNotIn("patch pvc", self.deploy("paris", {}))
        self.assertRegex(self.deploy("paris", {"persistence": {"size": "1Ti"}}), "patch pvc data-longshore-paris-0 .*1Ti")

    def test_switch_to_an_existing_claim_is_refused_with_the_remedy(self) -> None:
        self.deploy("paris", {})
        with self.assertRaisesRegex(CommandFailed, "delete statefulset longshore-paris"):
            self.deploy("paris", {"persistence": {"existingClaim": "other"}})

    def test_unusual_release_names_get_distinct_pods(self) -> None:
        releases = ["a" * 53, "a" * 52 + "b", "eu.west", "eu-west", "123"]
        for release in releases:
            self.deploy(release, EVERYTHING)
        self.assertEqual(len({self.pod(release)["metadata"]["name"] for release in releases}), len(releases))

    def test_pod_that_is_not_ready_leaves_only_the_client_service(self) -> None:
        def serving() -> set[str]:
            items = [item for item in self.get("endpoints")["items"] if "addresses" in item.get("subsets", [{}])[0]]
            return {item["metadata"]["name"].removeprefix("longshore-paris") for item in items}

        self.deploy("paris", EVERYTHING)
        # Only a scheduled pod can be an endpoint.
        binding = {"apiVersion": "v1", "kind": "Binding", "target": {"name": "machine"}}
        metadata = {"name": self.pod("paris")["metadata"]["name"]}
        self.kubectl("create", "--filename=-", stdin=json.dumps(binding | {"metadata": metadata}))
        self.report_status("paris", is_ready=True)
        until("every Service has the pod", lambda: serving() == {"", "-peer", "-metrics", "-dns"})
        self.report_status("paris", is_ready=False)
        until("only clients lose the pod", lambda: serving() == {"-peer", "-metrics", "-dns"})

    def test_service_monitor_selects_only_the_metrics_port(self) -> None:
        self.deploy("paris", EVERYTHING)
        monitor = self.get("servicemonitor/longshore-paris")["spec"]
        selector = ",".join(f"{key}={value}" for key, value in monitor["selector"]["matchLabels"].items())
        [service] = self.get("services", "--selector", selector)["items"]
        self.assertEqual([port["name"] for port in service["spec"]["ports"]], [monitor["endpoints"][0]["port"]])

    def record(self, members: str) -> None:
        self.kubectl("patch", RECORD, "--patch", json.dumps({"data": {"cluster": "1", "members": members}}))

    def apply(self, values: Object, *flags: str) -> str:
        return self.kubectl("apply", "--filename=-", *flags, stdin=render(values, "--namespace", self.namespace))

    def test_ready_pod_is_kept_without_a_record(self) -> None:
        self.deploy("paris", {"replicas": 3})
        self.report_status("paris", is_ready=True, number=2)
        with self.assertRaisesRegex(CommandFailed, "longshore-paris-2, which is still a member"):
            self.deploy("paris", {"replicas": 1})

    def test_unready_or_stopped_member_is_kept_until_it_has_left(self) -> None:
        for is_stopped in (False, True):
            self.deploy("paris", SHARED | {"pods": {"2": {"member": "spare"}}, "maintenance": {"enabled": is_stopped}})
            self.record("paris,spare")
            with self.assertRaisesRegex(CommandFailed, "leave paris --member spare"):
                self.deploy("paris", SHARED | {"replicas": 1})
        self.record("paris")
        self.assertIn("STATUS: deployed", self.deploy("paris", SHARED | {"replicas": 1}))

    def test_guard_refuses_fewer_replicas_from_kubectl_until_they_are_confirmed(self) -> None:
        def is_scaling_refused() -> bool:
            try:
                self.kubectl("scale", "statefulset/longshore-paris", "--replicas=1", "--dry-run=server")
            except CommandFailed as error:
                return "can lose the quorum" in str(error)
            return False

        values = SHARED | {"scaleDownGuard": {"enabled": True}}
        self.apply(values)
        until("the policy is active", is_scaling_refused)
        with self.assertRaisesRegex(CommandFailed, "can lose the quorum"):
            self.apply(values | {"replicas": 1})
        self.assertEqual(self.get("statefulset/longshore-paris")["spec"]["replicas"], 3)
        self.assertEqual(len(self.get("configmap/longshore-paris-pods")["data"]), 3)
        self.apply(values | {"maintenance": {"enabled": True}})
        self.apply(values | {"replicas": 4})
        self.apply(values | {"replicas": 1, "scaleDownGuard": {"enabled": True, "confirmedReplicas": 1}})

    def test_record_survives_reinstalling_upgrading_and_applying(self) -> None:
        self.deploy("paris", SHARED)
        self.record("paris")
        for helm in HELMS:
            run(helm, "uninstall", "paris", "--namespace", self.namespace)
            self.assertIn("had a cluster before", self.deploy("paris", SHARED, helm=helm))
            self.deploy("paris", SHARED, helm=helm)
        self.apply(SHARED)
        self.apply(SHARED, "--server-side", "--force-conflicts")
        self.assertEqual(self.get(RECORD)["data"]["cluster"], "1")

    def test_pods_may_change_only_their_record(self) -> None:
        self.deploy("paris", SHARED)
        pod = f"--as=system:serviceaccount:{self.namespace}:longshore-paris"
        patch = ["patch", pod, "--patch", '{"data": {"a": "b"}}']
        until("the Role applies", lambda: self.kubectl(*patch, RECORD))
        self.kubectl("get", pod, f"--raw=/apis/apps/v1/namespaces/{self.namespace}/statefulsets/longshore-paris/scale")
        with self.assertRaisesRegex(CommandFailed, "forbidden"):
            self.kubectl(*patch, "configmap/longshore-paris-pods")

    def test_previous_release_with_reused_values_gets_the_secret_before_it_grows(self) -> None:
        for release, helm in zip(("paris", "tokyo"), HELMS, strict=True):
            self.deploy(release, {}, chart=previous_chart(), helm=helm)
            self.deploy(release, {}, "--reuse-values", helm=helm)
            self.report_status(release, is_ready=True)
            self.kubectl("wait", "--for=jsonpath={.status.readyReplicas}=1", f"statefulset/longshore-{release}")
            with self.assertRaisesRegex(CommandFailed, "upgrade with replicas=1 first"):
                self.deploy(release, SHARED, "--reuse-values", helm=helm)
            for replicas in (1, 3):
                self.deploy(release, SHARED | {"replicas": replicas}, "--reuse-values", helm=helm)

    def test_siblings_refuse_a_backup_claim_that_only_one_machine_can_mount(self) -> None:
        spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": spec}
        self.kubectl("create", "--filename=-", stdin=json.dumps(claim))
        with self.assertRaisesRegex(CommandFailed, "ReadWriteMany"):
            self.deploy("paris", {"replicas": 3, "backup": {"existingClaim": "backups"}})

    def evict(self, release: str, healthy: int, number: int = 0) -> str:
        def is_counted() -> bool:
            return self.get("pdb/longshore-paris")["status"]["currentHealthy"] == healthy

        until("the budget is up to date", is_counted)
        pod = self.pod(release, number)["metadata"]["name"]
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        path = f"/api/v1/namespaces/{self.namespace}/pods/{pod}/eviction"
        return self.kubectl("create", "--raw", path, "--filename=-", stdin=eviction)

    def test_default_budget_allows_a_drain(self) -> None:
        self.deploy("paris", {})
        self.report_status("paris", is_ready=True)
        self.assertIn("Success", self.evict("paris", healthy=1))

    def test_budget_of_zero_allows_a_drain_of_a_cordoned_region(self) -> None:
        self.deploy("paris", {"podDisruptionBudget": {"maxUnavailable": 0}})
        self.report_status("paris", is_ready=False)
        self.assertIn("Success", self.evict("paris", healthy=0))

    def test_budget_keeps_a_cordoned_voter_while_a_sibling_is_down(self) -> None:
        self.deploy("paris", {"replicas": 3})
        for number in range(3):
            self.report_status("paris", is_ready=number == 0, number=number)
        until("all are counted", lambda: self.get("pdb/longshore-paris")["status"]["expectedPods"] == 3)
        with self.assertRaisesRegex(CommandFailed, "disruption budget"):
            self.evict("paris", healthy=1, number=1)
        self.report_status("paris", is_ready=True, number=2)
        self.assertIn("Success", self.evict("paris", healthy=2, number=1))

    def test_namespace_budget_allows_one_region_at_a_time(self) -> None:
        for release in ("paris", "virginia", "tokyo"):
            self.deploy(release, {"podDisruptionBudget": {"enabled": release == "paris", "scope": "namespace"}})
            self.report_status(release, is_ready=True)
        self.assertIn("Success", self.evict("tokyo", healthy=3))
        until("tokyo has a new pod", lambda: self.get("pod/longshore-tokyo-0"))
        until("it is counted", lambda: self.get("pdb/longshore-paris")["status"]["expectedPods"] == 3)
        with self.assertRaisesRegex(CommandFailed, "disruption budget"):
            self.evict("virginia", healthy=2)
