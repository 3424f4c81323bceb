"""Checks deploy/kubernetes without a cluster. Reads each overlay as `kustomize build` prints it.

Checks that:
- every field exists and has the right type in Kubernetes 1.33 to 1.37 and in the Prometheus
  operator;
- checkov finds nothing except the findings in ACCEPTED;
- the files agree with each other: selectors, ports, names, variables, probes, the preStop hook, the
  cluster secret, alert rules and dashboards;
- only `dev` lets clients in without a token.

test_network_policy.py checks what the pods may reach. tests/e2e/test_kubernetes.py tests running pods.
"""

import functools
import json
import pathlib
import re
import shutil
import subprocess
import tomllib

import jsonschema
import kubernetes_validate
import pytest
import yaml
from kubernetes_validate import utils

import kustomized
import observability
from cluster import ROOT

VERSIONS = ["1.33", "1.34", "1.35", "1.36", "1.37"]
SCHEMAS = pathlib.Path(__file__).parent / "schemas/monitoring.coreos.com_v1.json"
# Accepted findings of checkov and the reasons. Key: overlay, check.
THROTTLED = "a throttled leader looks like a dead one; the request states what a node needs"
ACCEPTED = {
    ("dev", "CKV_K8S_11"): THROTTLED,
    ("monitoring", "CKV_K8S_11"): THROTTLED,
    ("prod", "CKV_K8S_11"): THROTTLED,
    ("dev", "CKV_K8S_15"): "the image is loaded into the machine, there is nowhere to pull it from",
    ("dev", "CKV_K8S_43"): "the image is built on this machine and has no digest that others know",
    ("monitoring", "CKV_K8S_15"): "the tag is a release's; prod has a digest",
    ("monitoring", "CKV_K8S_43"): "the registry is a placeholder; prod has a field for the digest",
}
CONFIG_MAP_MAX_BYTES = 1 << 20
# The part of the grace period that must remain after the preStop hook and the node's drain.
GRACE_MARGIN_SECONDS = 10
# The number of pods after the initial members that are queried before a bootstrap. With these pods,
# the cluster has five members.
LATER_PODS = 2


def describe(document):
    return f"{document['kind']} {document['metadata']['name']}"


class Schemas:
    """The schemas of Kubernetes and the Prometheus operator."""

    def __init__(self):
        # Each schema has several megabytes and is needed for every document.
        utils.schema_contents = functools.lru_cache(None)(utils.schema_contents)
        available = {utils.major_minor(version) for version in utils.all_versions()}
        missing = set(VERSIONS) - available
        assert not missing, f"no schemas of Kubernetes {', '.join(sorted(missing))}"
        self.operator = {
            kind: jsonschema.Draft202012Validator(schema)
            for kind, schema in json.loads(SCHEMAS.read_text()).items()
        }

    def errors(self, documents):
        for document in documents:
            if document["apiVersion"].startswith("monitoring.coreos.com/"):
                for error in self.operator[document["kind"]].iter_errors(document):
                    where = "/".join(str(step) for step in error.absolute_path)
                    yield f"{describe(document)}: {where}: {error.message[:200]}"
                continue
            for version in VERSIONS:
                try:
                    kubernetes_validate.validate(document, version, strict=True)
                except kubernetes_validate.ValidationError as error:
                    where = "/".join(str(step) for step in error.absolute_path)
                    yield f"{describe(document)}: {version}: {where}: {error.message[:200]}"
                except kubernetes_validate.SchemaNotFoundError as error:
                    yield f"{describe(document)}: {version}: {error.message}"


def options():
    """The environment variables for the binary's options."""
    text = (ROOT / "docs/reference/options.md").read_text()
    return {f"BITACORA_{name.upper()}" for name in re.findall(r"^\| `([a-z_]+)` \|", text, re.M)}


def check_variables(documents):
    """Checks that every variable is used, and that every $(NAME) stands below NAME."""
    stateful_set = kustomized.find(documents, "StatefulSet")
    known = options()
    traces = (ROOT / "docs/monitoring.md").read_text()
    used = " ".join(one.get("value", "") for one in kustomized.container(stateful_set)["env"])
    env = kustomized.environment(documents, "bitacora-0")
    for name, value in env.items():
        if name.startswith("BITACORA_"):
            assert name in known, "not an option in docs/reference/options.md"
        elif name.startswith("OTEL_"):
            assert f"`{name}`" in traces, "not a variable in docs/monitoring.md"
        elif name != "TMPDIR":
            assert f"$({name})" in used, f"{name} is unused"
        assert "$(" not in value, f"{name}: {value} has a name that is not known there"


def check_members(documents):
    """Checks that the initial members are the first pods, under their DNS names."""
    stateful_set = kustomized.find(documents, "StatefulSet")
    name, spec = stateful_set["metadata"]["name"], stateful_set["spec"]
    namespace = stateful_set["metadata"]["namespace"]
    pods = [f"{name}-{ordinal}" for ordinal in range(spec["replicas"])]
    for pod in [*pods, f"{name}-{spec['replicas']}"]:
        env = kustomized.environment(documents, pod)
        initial_members = kustomized.initial_members(env)
        port = env["BITACORA_LISTEN"].rpartition(":")[2]
        url = f"http://{pod}.{spec['serviceName']}.{namespace}.svc:{port}"
        assert list(initial_members) == pods, (
            f"{pod}: the initial members are {', '.join(initial_members)}, but the pods are {', '.join(pods)}"
        )
        assert env["BITACORA_NODE_ID"] == pod, (
            f"{pod}: its node is called {env['BITACORA_NODE_ID']}"
        )
        assert env["BITACORA_ADVERTISE"] == url and initial_members.get(pod, url) == url, (
            f"{pod}: it is reached at {url}; it advertises {env['BITACORA_ADVERTISE']}, {initial_members.get(pod)}"
        )
        clients = [
            one["metadata"]["name"]
            for one in documents
            if one["kind"] == "Service" and one["spec"].get("clusterIP") != "None"
        ]
        # The later pods know whether a cluster existed before. The name of the peers'
        # service is not enough: it may resolve to the querying pod.
        later = [f"{name}-{len(pods) + more}.{spec['serviceName']}" for more in range(LATER_PODS)]
        hosts = [f"{one}.{namespace}.svc" for one in [*clients, *later]]
        assert env["BITACORA_JOIN"].split(",") == [f"http://{host}:{port}" for host in hosts], (
            f"{pod}: BITACORA_JOIN is not the service for clients and the pods after the initial members"
        )


def check_services(documents):
    """Checks that all selectors match the pods, and that all ports are the pods' port."""
    stateful_set = kustomized.find(documents, "StatefulSet")
    template = stateful_set["spec"]["template"]
    labels = template["metadata"]["labels"].items()
    container = kustomized.container(stateful_set)
    ports = {one["name"]: one["containerPort"] for one in container["ports"]}
    listen = kustomized.environment(documents, "bitacora-0")["BITACORA_LISTEN"]
    assert list(ports.values()) == [int(listen.rpartition(":")[2])], (
        f"ports {ports}, but it listens on {listen}"
    )

    def check_selector(what, selector):
        assert selector and selector.items() <= labels, (
            f"{what} does not select the pods: {selector}"
        )

    def check_port(what, name):
        assert name in ports, f"{what}: no port is called {name}"

    check_selector("StatefulSet", stateful_set["spec"]["selector"]["matchLabels"])
    for spread in template["spec"]["topologySpreadConstraints"]:
        check_selector(spread["topologyKey"], spread["labelSelector"]["matchLabels"])
    for document in documents:
        spec = document.get("spec", {})
        if document["kind"] == "Service":
            check_selector(describe(document), spec["selector"])
            for one in spec["ports"]:
                check_port(describe(document), one["targetPort"])
                assert one["port"] == ports.get(one["targetPort"]), (
                    f"{describe(document)}: another port than the pods'"
                )
        elif document["kind"] in ("PodDisruptionBudget", "PodMonitor"):
            check_selector(describe(document), spec["selector"]["matchLabels"])
        elif document["kind"] == "NetworkPolicy":
            check_selector(describe(document), spec["podSelector"]["matchLabels"])
            for rule in spec.get("ingress", []):
                assert [one["port"] for one in rule["ports"]] == list(ports.values()), (
                    f"{describe(document)}: another port than the pods'"
                )
    peers = kustomized.find(documents, "Service", stateful_set["spec"]["serviceName"])["spec"]
    assert peers.get("clusterIP") == "None" and peers.get("publishNotReadyAddresses"), (
        "the peers' service gives no names to pods that are not ready"
    )
    for one in documents:
        if one["kind"] == "Service" and one["spec"] is not peers:
            assert not one["spec"].get("publishNotReadyAddresses"), (
                f"{describe(one)} sends clients to pods that are not ready"
            )


def check_pod(documents):
    """Checks probes, preStop hook, user and directories against the binary and its image."""
    stateful_set = kustomized.find(documents, "StatefulSet")
    spec, only = stateful_set["spec"]["template"]["spec"], kustomized.container(stateful_set)
    image = (ROOT / "Dockerfile").read_text()
    table = (ROOT / "src/api/server/endpoints.rs").read_text()
    routes = set(re.findall(r'\bget\(\s*"([^"]+)"', table))
    early = set(
        re.findall(r'\.route\("([^"]+)"', (ROOT / "src/api/server/bootstrap_routes.rs").read_text())
    )
    ports = {one["name"] for one in only["ports"]}
    for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
        probe = only[kind]["httpGet"]
        assert probe["path"].partition("?")[0] in routes and probe["port"] in ports, (
            f"{kind}: {probe['path']} on {probe['port']} is no route"
        )
        has_secret = any(one["name"] == "BITACORA_CLUSTER_SECRET_FILE" for one in only["env"])
        assert (probe.get("scheme") == "HTTPS") == has_secret, f"{kind}: TLS needs the secret"
        # Otherwise, a pod that waits for the other initial members would be restarted.
        if kind != "readinessProbe":
            assert probe["path"] in early - {"/readyz"}, (
                f"{kind}: {probe['path']} does not succeed before the bootstrap"
            )
    assert only["readinessProbe"]["httpGet"]["path"] != only["livenessProbe"]["httpGet"]["path"], (
        "readiness and liveness have the same path"
    )
    startup = only["startupProbe"]
    assert startup["periodSeconds"] * startup["failureThreshold"] >= 300, (
        "the startup probe leaves no time to read a long log"
    )
    command = only["lifecycle"]["preStop"]["exec"]["command"]
    assert f"COPY --from=build {command[0]} {command[0]}" in image, (
        f"preStop: {command[0]} is not in the image"
    )
    assert not set(command) & {"add", "remove", "replace", "promote"}, (
        "preStop changes the members: a hook cannot distinguish a restart from a scale-down"
    )
    text = (ROOT / "docs/reference/options.md").read_text()
    drain = int(re.search(r'^\| `drain_timeout` \| `"(\d+)s"`', text, re.M)[1])
    hook = sum(
        kustomized.seconds(command[command.index(one) + 1]) for one in ("--timeout", "--linger")
    )
    assert spec["terminationGracePeriodSeconds"] >= hook + drain + GRACE_MARGIN_SECONDS, (
        f"the grace period is shorter than hook ({hook} s), drain ({drain} s) and a margin"
    )
    user = re.search(r"^USER (\d+):(\d+)$", image, re.M)
    security = spec["securityContext"]
    assert [str(security[one]) for one in ("runAsUser", "runAsGroup")] == [user[1], user[2]], (
        "another user than the image's"
    )
    assert spec["enableServiceLinks"] is False, (
        "service links: variables that look like options of a node"
    )


def check_volumes(documents):
    """Checks the mount paths of data and secret, and how the documentation creates secrets."""
    stateful_set = kustomized.find(documents, "StatefulSet")
    env = kustomized.environment(documents, "bitacora-0")
    mounts = {
        one["name"]: one["mountPath"] for one in kustomized.container(stateful_set)["volumeMounts"]
    }
    if env.get("BITACORA_INSECURE") == "all":
        assert mounts == {"data": env["BITACORA_DATA_DIR"]}, f"mounted is {mounts}"
        return
    if file := env.get("BITACORA_CREDENTIALS_FILE"):
        assert file == f"{mounts.pop('credentials')}/credentials.toml"
    secret = pathlib.PurePath(env["BITACORA_CLUSTER_SECRET_FILE"])
    assert mounts == {"data": env["BITACORA_DATA_DIR"], "secret": str(secret.parent)}, (
        f"mounted is {mounts}, which is not where the node has its data and its secret"
    )
    wanted = {kustomized.secret(stateful_set)["secretName"]: {secret.name}}
    for one in documents:
        if one["kind"] == "PodMonitor":
            (endpoint,) = one["spec"]["podMetricsEndpoints"]
            ca, token = (
                endpoint["tlsConfig"]["ca"]["secret"],
                endpoint["authorization"]["credentials"],
            )
            assert ca["name"] in wanted, "the CA would not change with the cluster secret"
            wanted[ca["name"]].add(ca["key"])
            wanted[token["name"]] = {token["key"]}
            assert endpoint["scheme"] == "https", "the monitor does not use TLS"
    text = (ROOT / "docs/kubernetes.md").read_text().replace("\\\n", " ")
    for name, keys in wanted.items():
        command = re.search(rf"create secret generic {name} (.*)", text)
        assert (
            command and set(re.findall(r"--from-(?:file|literal)=([\w.]+)", command[1])) >= keys
        ), f"docs/kubernetes.md does not create the secret {name} with {', '.join(sorted(keys))}"


def check_authentication(overlay, documents):
    """Checks that clients need a token, except in the overlay for tests."""
    insecure = kustomized.environment(documents, "bitacora-0").get("BITACORA_INSECURE")
    assert insecure == ("all" if overlay == "dev" else None), f"BITACORA_INSECURE is {insecure}"
    assert not any(one["kind"] == "Secret" for one in documents), "a secret is in the repository"


def declared_credentials(documents):
    """The credentials file, with the Secret and the key of each token in place of its file."""
    volumes = kustomized.find(documents, "StatefulSet")["spec"]["template"]["spec"]["volumes"]
    first, *secrets = next(one["projected"]["sources"] for one in volumes if "projected" in one)
    config_map = kustomized.find(documents, "ConfigMap", first["configMap"]["name"])
    declared = tomllib.loads(config_map["data"]["credentials.toml"])
    files = {
        item["path"]: {"name": one["secret"]["name"], "key": item["key"]}
        for one in secrets
        for item in one["secret"]["items"]
    }
    for token in declared["tokens"].values():
        token |= files[token.pop("token_file")]
    return declared


def check_monitoring(documents):
    """Checks rules and dashboards against the repository, and the labels of the PodMonitor."""
    rules = kustomized.find(documents, "PrometheusRule")["spec"]["groups"]
    paths = sorted(observability.RULES.glob("*.yml"), reverse=True)
    assert rules == [
        group for path in paths for group in yaml.safe_load(path.read_text())["groups"]
    ], "the PrometheusRule differs from deploy/prometheus/rules"
    dashboards = {}
    for one in documents:
        if (
            one["kind"] == "ConfigMap"
            and one["metadata"].get("labels", {}).get("grafana_dashboard") == "1"
        ):
            dashboards.update(one["data"])
            assert (
                sum(len(text.encode()) for text in one["data"].values()) <= CONFIG_MAP_MAX_BYTES
            ), f"{describe(one)} is larger than a ConfigMap may be"
    assert dashboards == {
        path.name: path.read_text() for path in observability.DASHBOARDS.glob("*.json")
    }, "the ConfigMaps' dashboards are not grafana/dashboards"
    (endpoint,) = kustomized.find(documents, "PodMonitor")["spec"]["podMetricsEndpoints"]
    token = endpoint["authorization"]["credentials"]
    assert declared_credentials(documents)["tokens"]["prometheus"] == token | {"metrics": True}
    relabelings = {one["targetLabel"]: one for one in endpoint["relabelings"]}
    assert relabelings.get("job", {}).get("replacement") == "bitacora", (
        "the monitor does not set job=bitacora"
    )
    assert relabelings.get("instance", {}).get("sourceLabels") == ["__meta_kubernetes_pod_name"], (
        "instance is not the pod's name, which is the node's"
    )
    assert "cluster" in relabelings, "the monitor sets no cluster label"


def consistency_checks(overlay):
    """The checks of an overlay, by name. Each takes the overlay's documents."""
    checks = {
        "variables": check_variables,
        "members": check_members,
        "services": check_services,
        "pod": check_pod,
        "volumes": check_volumes,
        "authentication": functools.partial(check_authentication, overlay),
    }
    return checks if overlay == "dev" else checks | {"monitoring": check_monitoring}


@pytest.fixture(scope="module")
def schemas():
    return Schemas()


@pytest.fixture(scope="module")
def overlays(tools_env):
    return {overlay: kustomized.build(overlay, tools_env) for overlay in kustomized.OVERLAYS}


each_overlay = pytest.mark.parametrize("overlay", kustomized.OVERLAYS)


def test_manifests_are_rendered_from_the_chart():
    subprocess.check_call([kustomized.DIRECTORY / "generate.py", "--check"])


def test_documented_overlay_builds(tools_env, tmp_path):
    page = (ROOT / "docs/kubernetes.md").read_text()
    example = re.search(r"```yaml\n(# deploy/kubernetes/overlays/mine/.*?)```", page, re.S)[1]
    skipped = shutil.ignore_patterns("node_modules")
    for directory in ("deploy", "grafana"):
        shutil.copytree(ROOT / directory, tmp_path / directory, ignore=skipped)
    mine = tmp_path / "deploy/kubernetes/overlays/mine"
    mine.mkdir(exist_ok=True)
    (mine / "kustomization.yaml").write_text(example)
    built = subprocess.check_output(["kustomize", "build", mine], env=tools_env, text=True)
    assert "storageClassName: your-ssd" in built


def test_chart_with_all_values_under_another_name_is_consistent(schemas, tmp_path):
    helm, chart = kustomized.find_helm(), kustomized.CHART
    values = {
        "options": {"BITACORA_MEMORY_MAX_BYTES": 1 << 30},
        "imagePullSecrets": [{"name": "registry"}],
        "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"operator": "Exists"}],
        "priorityClassName": "high",
        "podAnnotations": {"team": "storage"},
        "extraVolumes": [{"name": "clients", "configMap": {"name": "client-ca"}}],
        "extraVolumeMounts": [{"name": "clients", "mountPath": "/etc/clients"}],
        "monitoring": {"enabled": True},
        "commonLabels": {"team": "storage"},
        "podLabels": {"tier": "data"},
        "affinity": {"nodeAffinity": {}},
        "service": {"type": "NodePort", "annotations": {"a": "b"}},
        "serviceAccount": {"name": "store", "annotations": {"a": "b"}},
        "tokens": {"web.1": {"existingSecret": "web", "read": [""]}},
        "certificates": {"db.example.com": {"write": ['a"b']}, "*": {}},
        "extraEnv": [{"name": "BITACORA_HISTORY_MAX_AGE", "value": "7d"}],
        "backup": {
            "url": "s3://backups/orders",
            "existingSecret": "s3",
            "existingKeySecret": "key",
        },
        "restore": {"to": "500:812"},
        "networkPolicy": {"dnsServers": [{"ipBlock": {"cidr": "10.96.0.10/32"}}]},
    }
    (tmp_path / "values.yaml").write_text(yaml.safe_dump(values))
    arguments = [chart, "--kube-version=1.34.0", "--values", tmp_path / "values.yaml"]
    subprocess.check_call([helm, "lint", "--strict", *arguments])
    rendered = subprocess.check_output([helm, "template", "orders", *arguments])
    documents = [one for one in yaml.safe_load_all(rendered) if one]
    assert list(schemas.errors(documents)) == []
    kustomized.find(documents, "StatefulSet", "orders-bitacora")["metadata"]["namespace"] = "shop"
    for check in (check_variables, check_members, check_services, check_monitoring):
        check(documents)
    env = kustomized.environment(documents, "orders-bitacora-0")
    assert env["BITACORA_MEMORY_MAX_BYTES"] == str(1 << 30)
    assert env["BITACORA_RESTORE_FROM"] == env["BITACORA_BACKUP_DIR"] == "s3://backups/orders"
    assert (env["BITACORA_BACKUP_INTERVAL"], env["BITACORA_RESTORE_TO"]) == ("10s", "500:812")
    declared = declared_credentials(documents)
    assert declared["tokens"]["web.1"] == {"name": "web", "key": "token", "read": [""]}
    assert declared["certificates"] == values["certificates"]


@pytest.fixture(scope="module")
def render_subchart(tmp_path_factory):
    helm, parent = kustomized.find_helm(), tmp_path_factory.mktemp("parent")
    subprocess.check_call([helm, "package", kustomized.CHART, "-d", parent / "charts"])
    dependency = {"name": "bitacora", "version": "*", "condition": "bitacora.enabled"}
    chart = {"apiVersion": "v2", "name": "app", "version": "1.0.0", "dependencies": [dependency]}
    (parent / "Chart.yaml").write_text(yaml.safe_dump(chart))

    def render(release, **values):
        command = [helm, "template", release, parent, "--kube-version=1.34.0", "--values=-"]
        values = yaml.safe_dump({"bitacora": {"enabled": True, **values}})
        return subprocess.run(command, input=values, capture_output=True, text=True)

    return render


@pytest.mark.parametrize("release", ["123", "true", "v1.2", "a" * 39 + "--" + "b" * 12])
def test_subchart_with_one_replica_takes_any_release_name(render_subchart, release):
    rendered = render_subchart(release, replicaCount=1, podSecurityContext={"enabled": False})
    assert rendered.returncode == 0, rendered.stderr
    documents = [one for one in yaml.safe_load_all(rendered.stdout) if one]
    for metadata in (one["metadata"] for one in documents):
        assert re.fullmatch(r"[a-z][-a-z0-9]{0,61}[a-z0-9]", metadata["name"])
        assert metadata["labels"]["app.kubernetes.io/instance"] == release
    stateful_set = kustomized.find(documents, "StatefulSet")
    assert "runAsUser" not in rendered.stdout
    stateful_set["metadata"]["namespace"] = "shop"
    pod = f"{stateful_set['metadata']['name']}-0"
    assert list(kustomized.initial_members(kustomized.environment(documents, pod))) == [pod]


@pytest.mark.parametrize("cluster_secret", ["bitacora", ""])
def test_chart_mounts_the_backup_key_and_generates_none(render_subchart, cluster_secret):
    values = {"existingSecret": cluster_secret, "restore": {"url": "s3://backups/app"}}
    plain = render_subchart("app", **values)
    assert plain.returncode == 0 and "BACKUP_KEY" not in plain.stdout
    rendered = render_subchart("app", backup={"existingKeySecret": "123"}, **values)
    documents = [one for one in yaml.safe_load_all(rendered.stdout) if one]
    assert "Secret" not in {one["kind"] for one in documents}
    pod = kustomized.find(documents, "StatefulSet")["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    env = {one["name"]: one.get("value") for one in container["env"]}
    directory, _, file = env["BITACORA_BACKUP_KEY_FILE"].rpartition("/")
    (mount,) = (one for one in container["volumeMounts"] if one["mountPath"] == directory)
    (secret,) = (one["secret"] for one in pod["volumes"] if one["name"] == mount["name"])
    items = [{"key": "backup.key", "path": file}]
    assert secret == {"secretName": "123", "items": items, "defaultMode": 0o440}


def test_chart_overrides_no_variable_for_traces(render_subchart):
    variables = {"OTEL_SERVICE_NAME": "orders", "OTEL_RESOURCE_ATTRIBUTES": "env=prod"}
    rendered = render_subchart("app", options=variables)
    documents = [one for one in yaml.safe_load_all(rendered.stdout) if one]
    kustomized.find(documents, "StatefulSet")["metadata"]["namespace"] = "shop"
    env = kustomized.environment(documents, "app-bitacora-0")
    assert env["OTEL_SERVICE_NAME"] == "orders"
    assert env["OTEL_RESOURCE_ATTRIBUTES"].endswith("k8s.pod.name=app-bitacora-0,env=prod")


def test_chart_takes_the_options_of_a_node_and_refuses_mistakes(render_subchart):
    # These would have to differ between the pods.
    names = ["NODE_ID", "LISTEN", "ADVERTISE", "PEERS", "JOIN", "DATA_DIR", "PREFERRED_LEADER"]
    fixed = {f"BITACORA_{name}" for name in [*names, "MOVED_FROM"]}
    rendered = render_subchart("app", options=dict.fromkeys(options() - fixed, "x"))
    assert rendered.returncode == 0, f"add new options to values.schema.json: {rendered.stderr}"
    for word, values in {
        "LEVL": {"options": {"BITACORA_LOG_LEVL": "info"}},
        "replicaCount": {"replicaCount": 2},
        "raed": {"certificates": {"app": {"raed": ["app/"]}}},
        "need existingSecret": {"existingSecret": "", "certificates": {"app": {}}},
        "what all others may do": {"certificates": {"app": {}}},
        "restore/to": {"restore": {"to": "500"}},
        "backup/url": {"backup": {"url": "s3:/backups/app"}},
    }.items():
        assert word in render_subchart("app", **values).stderr


@each_overlay
def test_overlay_fits_the_schemas(schemas, overlays, overlay):
    assert list(schemas.errors(overlays[overlay])) == []


@pytest.mark.parametrize(
    ("overlay", "check"),
    [(overlay, check) for overlay in kustomized.OVERLAYS for check in consistency_checks(overlay)],
)
def test_overlay_is_consistent(overlays, overlay, check):
    consistency_checks(overlay)[check](overlays[overlay])


@each_overlay
def test_kubectl_builds_the_same_manifests(tools_env, overlay):
    """`kubectl apply -k` uses its own copy of kustomize."""
    path = kustomized.DIRECTORY / "overlays" / overlay
    expected = subprocess.check_output(["kustomize", "build", path], env=tools_env)
    assert subprocess.check_output(["kubectl", "kustomize", path], env=tools_env) == expected


def test_restore_fits_the_schemas(schemas):
    """restore.yaml is in no overlay. It is applied by hand in the namespace of the base."""
    assert list(schemas.errors(kustomized.restore().values())) == []


def test_restore_has_the_pod_image_and_paths_of_the_base(overlays):
    documents = overlays["monitoring"]
    stateful_set = kustomized.find(documents, "StatefulSet")
    only, base = kustomized.restore()["Pod"]["spec"], kustomized.container(stateful_set)
    (container,) = only["containers"]
    name = f"{stateful_set['metadata']['name']}-0"
    env = kustomized.environment(documents, name)
    known = {"POD_NAMESPACE": stateful_set["metadata"]["namespace"]}
    arguments = {kustomized.expand(one, known) for one in container["args"]}
    wanted = {
        "restore",
        f"--data-dir={env['BITACORA_DATA_DIR']}",
        f"--node-id={env['BITACORA_NODE_ID']}",
        f"--advertise={env['BITACORA_ADVERTISE']}",
    }
    missing = wanted - arguments
    assert not missing, f"restore.yaml does not set {', '.join(sorted(missing))}"
    claim = kustomized.restore()["PersistentVolumeClaim"]["metadata"]["name"]
    assert (
        claim == f"{stateful_set['spec']['volumeClaimTemplates'][0]['metadata']['name']}-{name}"
    ), f"restore.yaml fills {claim}, which is not the volume of {name}"
    volumes = {one["name"]: one for one in only["volumes"]}
    assert volumes["data"]["persistentVolumeClaim"]["claimName"] == claim, (
        f"restore.yaml: its pod does not fill {claim}"
    )
    security = stateful_set["spec"]["template"]["spec"]["securityContext"]
    assert container["image"].partition(":")[0] == base["image"].partition(":")[0], (
        "restore.yaml has another image"
    )
    assert not any(
        security[one] != only["securityContext"].get(one) for one in ("runAsUser", "fsGroup")
    ), "restore.yaml has another user"


@each_overlay
def test_checkov_reports_exactly_the_accepted_findings(pypi_tool, overlays, tmp_path, overlay):
    path = tmp_path / "all.yaml"
    path.write_text(yaml.safe_dump_all(overlays[overlay]))
    # Prevents downloads: the package contains all checks.
    command = [pypi_tool("checkov", "3.3.30"), "--framework", "kubernetes", "--skip-download"]
    command += ["--quiet", "--compact", "-o", "json", "-f", path]
    report = json.loads(subprocess.run(command, stdout=subprocess.PIPE).stdout)
    assert report["summary"]["passed"] >= 50
    assert not report["summary"]["parsing_errors"]
    findings = {
        finding["check_id"]: f"{finding['check_name']}: {finding['resource']}"
        for finding in report["results"]["failed_checks"]
    }
    assert set(findings) == {check for name, check in ACCEPTED if name == overlay}, findings
