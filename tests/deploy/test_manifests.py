#!/usr/bin/env python3
"""Checks deploy/kubernetes without a cluster. Reads each overlay as `kustomize build` prints it.

usage: .ci/manifests

Checks that:
- every field exists and has the right type in Kubernetes 1.33 to 1.37 and in the Prometheus
  operator;
- checkov finds nothing except the findings in ARGUED;
- the files agree with each other: selectors, ports, names, variables, probes, the preStop hook, the
  cluster secret, alert rules and dashboards;
- only `dev` lets clients in without a token.

Then plants faults, and each must be found. Installs its own tools. `.ci/pods` tests running pods.
"""

import copy
import functools
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile

sys.dont_write_bytecode = True
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent))
import kustomized  # noqa: E402
import observability as ours  # noqa: E402

# Installed in a separate directory: the packages are large, and only this check needs them.
PACKAGES = ["kubernetes-validate==1.37.0", "checkov==3.3.30"]
VERSIONS = ["1.33", "1.34", "1.35", "1.36", "1.37"]
SCHEMAS = ours.ROOT / ".ci/schemas/monitoring.coreos.com_v1.json"
# Accepted findings of checkov and the reasons. Key: overlay, check.
THROTTLED = "a throttled leader looks like a dead one; the request says what a node needs"
ARGUED = {
    ("dev", "CKV_K8S_11"): THROTTLED,
    ("monitoring", "CKV_K8S_11"): THROTTLED,
    ("prod", "CKV_K8S_11"): THROTTLED,
    ("dev", "CKV_K8S_15"): "the image is loaded into the machine, there is nowhere to pull it from",
    ("dev", "CKV_K8S_43"): "the image is built on this machine and has no digest that others know",
    ("monitoring", "CKV_K8S_15"): "the tag is a release's; prod has a digest",
    ("monitoring", "CKV_K8S_43"): "the registry is a placeholder; prod has a place for the digest",
}
CONFIG_MAP_MAX_BYTES = 1 << 20
# The part of the grace period that must remain after the preStop hook and the node's drain.
GRACE_MARGIN_SECONDS = 10
# The number of pods after the founders that are asked before a cluster is founded. With these pods,
# the cluster has five members.
LATER_PODS = 2


def python_packages():
    """Restarts this program in a Python environment with PACKAGES, created in target/."""
    place = pathlib.Path(os.environ.get("BITACORA_TOOLS", ours.ROOT / "target/tools")) / "manifests"
    made, wanted = place / ".made", "\n".join(PACKAGES)
    if not made.exists() or made.read_text() != wanted:
        print(f"==> pip install {' '.join(PACKAGES)}", flush=True)
        shutil.rmtree(place, ignore_errors=True)
        if subprocess.run([sys.executable, "-m", "venv", place]).returncode:
            raise SystemExit("this Python cannot make environments: apt-get install python3-venv")
        # A retry does not download finished packages again.
        for last in (False, False, True):
            if subprocess.run([place / "bin/pip", "install", "-q", *PACKAGES], check=last).returncode == 0:
                break
        made.write_text(wanted)
    if pathlib.Path(sys.prefix) != place.resolve():
        python = str(place.resolve() / "bin/python")
        os.execv(python, [python, *sys.argv])
    return place / "bin"


def named(document):
    return f"{document['kind']} {document['metadata']['name']}"


class Schemas:
    """The schemas of Kubernetes and the Prometheus operator."""

    def __init__(self):
        import jsonschema
        import kubernetes_validate
        from kubernetes_validate import utils

        # Each schema has several megabytes and is needed for every document.
        utils.schema_contents = functools.lru_cache(None)(utils.schema_contents)
        there = {utils.major_minor(version) for version in kubernetes_validate.utils.all_versions()}
        if missing := set(VERSIONS) - there:
            raise SystemExit(f"no schemas of Kubernetes {', '.join(sorted(missing))}")
        self.kubernetes = kubernetes_validate
        self.operator = {
            kind: jsonschema.Draft202012Validator(schema)
            for kind, schema in json.loads(SCHEMAS.read_text()).items()
        }

    def faults(self, documents):
        for document in documents:
            if document["apiVersion"].startswith("monitoring.coreos.com/"):
                for error in self.operator[document["kind"]].iter_errors(document):
                    where = "/".join(str(step) for step in error.absolute_path)
                    yield f"{named(document)}: {where}: {error.message[:200]}"
                continue
            for version in VERSIONS:
                try:
                    self.kubernetes.validate(document, version, strict=True)
                except self.kubernetes.ValidationError as error:
                    where = "/".join(str(step) for step in error.absolute_path)
                    yield f"{named(document)}: {version}: {where}: {error.message[:200]}"
                except self.kubernetes.SchemaNotFoundError as error:
                    yield f"{named(document)}: {version}: {error.message}"


def options():
    """The environment variables for the program's options."""
    page = (ours.ROOT / "docs/configuration.md").read_text()
    return {f"BITACORA_{name.upper()}" for name in re.findall(r"^\| `(\w+)` \|", page, re.M)}


def variables(documents):
    """Checks that every variable is used, and that every $(NAME) stands below NAME."""
    stateful_set = kustomized.find(documents, "StatefulSet")
    known = options()
    traces = (ours.ROOT / "crates/telemetry/src/traces/settings.rs").read_text()
    traces += (ours.ROOT / "crates/telemetry/src/traces/otlp.rs").read_text()
    used = " ".join(one.get("value", "") for one in kustomized.container(stateful_set)["env"])
    made = kustomized.environment(documents, "bitacora-0")
    for name, value in made.items():
        if name.startswith("BITACORA_") and name not in known:
            yield f"{name} is no option of bitacora (docs/configuration.md)"
        elif name.startswith("OTEL_") and not reads(name, traces):
            yield f"{name} is not read by bitacora"
        elif not name.startswith(("BITACORA_", "OTEL_")) and f"$({name})" not in used:
            yield f"{name} is for nobody"
        if "$(" in value:
            yield f"{name}: {value} has a name that is not known there"


def reads(name, source):
    # The OpenTelemetry library reads these two variables itself.
    return f'"{name}"' in source or name in ("OTEL_SERVICE_NAME", "OTEL_RESOURCE_ATTRIBUTES")


def members(documents):
    """Checks that the founders are the first pods, under the names that the services give them."""
    stateful_set = kustomized.find(documents, "StatefulSet")
    name, spec = stateful_set["metadata"]["name"], stateful_set["spec"]
    namespace = stateful_set["metadata"]["namespace"]
    pods = [f"{name}-{ordinal}" for ordinal in range(spec["replicas"])]
    for pod in [*pods, f"{name}-{spec['replicas']}"]:
        made = kustomized.environment(documents, pod)
        founders = kustomized.founders(made)
        port = made["BITACORA_LISTEN"].rpartition(":")[2]
        url = f"http://{pod}.{spec['serviceName']}.{namespace}.svc:{port}"
        if list(founders) != pods:
            yield f"{pod}: founded by {', '.join(founders)}, but what starts is {', '.join(pods)}"
        if made["BITACORA_NODE_ID"] != pod:
            yield f"{pod}: its node is called {made['BITACORA_NODE_ID']}"
        if made["BITACORA_ADVERTISE"] != url or founders.get(pod, url) != url:
            yield f"{pod}: it is reached at {url}; it says {made['BITACORA_ADVERTISE']}, {founders.get(pod)}"
        clients = [
            one["metadata"]["name"]
            for one in documents
            if one["kind"] == "Service" and one["spec"].get("clusterIP") != "None"
        ]
        # The pods after the founders know whether a cluster existed before. The name of the peers'
        # service is not enough: it may resolve to the pod that asks.
        later = [f"{name}-{len(pods) + more}.{spec['serviceName']}" for more in range(LATER_PODS)]
        hosts = [f"{one}.{namespace}.svc" for one in [*clients, *later]]
        if made["BITACORA_JOIN"].split(",") != [f"http://{host}:{port}" for host in hosts]:
            yield f"{pod}: BITACORA_JOIN is not the service for clients and the pods after the founders"


def services(documents):
    """Checks that all selectors match the pods, and that all ports are the pods' port."""
    stateful_set = kustomized.find(documents, "StatefulSet")
    template = stateful_set["spec"]["template"]
    labels = template["metadata"]["labels"].items()
    container = kustomized.container(stateful_set)
    ports = {one["name"]: one["containerPort"] for one in container["ports"]}
    listen = kustomized.environment(documents, "bitacora-0")["BITACORA_LISTEN"]
    if list(ports.values()) != [int(listen.rpartition(":")[2])]:
        yield f"ports {ports}, but it listens on {listen}"

    def means(what, selector):
        if not selector or not selector.items() <= labels:
            yield f"{what} does not mean the pods: {selector}"

    def port(what, name):
        if name not in ports:
            yield f"{what}: no port is called {name}"

    yield from means("StatefulSet", stateful_set["spec"]["selector"]["matchLabels"])
    for spread in template["spec"]["topologySpreadConstraints"]:
        yield from means(spread["topologyKey"], spread["labelSelector"]["matchLabels"])
    for document in documents:
        spec = document.get("spec", {})
        if document["kind"] == "Service":
            yield from means(named(document), spec["selector"])
            for one in spec["ports"]:
                yield from port(named(document), one["targetPort"])
                if one["port"] != ports.get(one["targetPort"]):
                    yield f"{named(document)}: another port than the pods'"
        elif document["kind"] in ("PodDisruptionBudget", "PodMonitor"):
            yield from means(named(document), spec["selector"]["matchLabels"])
        elif document["kind"] == "NetworkPolicy":
            yield from means(named(document), spec["podSelector"]["matchLabels"])
            for rule in spec["ingress"]:
                for one in rule["ports"]:
                    yield from port(named(document), one["port"])
    peers = kustomized.find(documents, "Service", stateful_set["spec"]["serviceName"])["spec"]
    if peers.get("clusterIP") != "None" or not peers.get("publishNotReadyAddresses"):
        yield "the peers' service gives no names to pods that are not ready"
    for one in documents:
        if one["kind"] == "Service" and one["spec"] is not peers:
            if one["spec"].get("publishNotReadyAddresses"):
                yield f"{named(one)} sends clients to pods that are not ready"


def pod(documents):
    """Checks probes, preStop hook, user and directories against the program and its image."""
    stateful_set = kustomized.find(documents, "StatefulSet")
    spec, only = stateful_set["spec"]["template"]["spec"], kustomized.container(stateful_set)
    image = (ours.ROOT / "Dockerfile").read_text()
    table = (ours.ROOT / "src/api/server/endpoints.rs").read_text()
    routes = set(re.findall(r'\bget\(\s*"([^"]+)"', table))
    early = set(re.findall(r'\.route\("([^"]+)"', (ours.ROOT / "src/api/server/bootstrap_routes.rs").read_text()))
    ports = {one["name"] for one in only["ports"]}
    for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
        asks = only[kind]["httpGet"]
        if asks["path"] not in routes or asks["port"] not in ports:
            yield f"{kind}: {asks['path']} on {asks['port']} is no route"
        if asks.get("scheme") != "HTTPS":
            yield f"{kind}: the node answers only over TLS"
        # Otherwise, a pod that waits for the other founders would be restarted.
        if kind != "readinessProbe" and asks["path"] not in early:
            yield f"{kind}: {asks['path']} is not there before the founding"
    if only["readinessProbe"]["httpGet"]["path"] == only["livenessProbe"]["httpGet"]["path"]:
        yield "ready is asked as alive is"
    startup = only["startupProbe"]
    if startup["periodSeconds"] * startup["failureThreshold"] < 300:
        yield "the startup probe leaves no time to read a long log"
    command = only["lifecycle"]["preStop"]["exec"]["command"]
    if f"COPY --from=build {command[0]} {command[0]}" not in image:
        yield f"preStop: {command[0]} is not in the image"
    if set(command) & {"add", "remove", "replace", "promote"}:
        yield "preStop changes the members: a hook cannot tell a restart from a farewell"
    page = (ours.ROOT / "docs/configuration.md").read_text()
    drain = int(re.search(r"^\| `drain_timeout_ms` \| `(\d+)`", page, re.M)[1]) / 1000
    hook = sum(kustomized.seconds(command[command.index(one) + 1]) for one in ("--timeout", "--linger"))
    if spec["terminationGracePeriodSeconds"] < hook + drain + GRACE_MARGIN_SECONDS:
        yield f"the grace period is shorter than hook ({hook} s), drain ({drain} s) and a margin"
    user = re.search(r"^USER (\d+):(\d+)$", image, re.M)
    security = spec["securityContext"]
    if [str(security[one]) for one in ("runAsUser", "runAsGroup")] != [user[1], user[2]]:
        yield "another user than the image's"
    if spec["enableServiceLinks"] is not False:
        yield "service links: variables that look like options of a node"


def volumes(documents):
    """Checks that data and secret are where the node looks, and how the documentation makes secrets."""
    stateful_set = kustomized.find(documents, "StatefulSet")
    made = kustomized.environment(documents, "bitacora-0")
    mounts = {one["name"]: one["mountPath"] for one in kustomized.container(stateful_set)["volumeMounts"]}
    secret = pathlib.PurePath(made["BITACORA_CLUSTER_SECRET_FILE"])
    if mounts != {"data": made["BITACORA_DATA_DIR"], "secret": str(secret.parent)}:
        yield f"mounted is {mounts}, which is not where the node has its data and its secret"
    wanted = {kustomized.secret(stateful_set)["secretName"]: {secret.name}}
    for one in documents:
        if one["kind"] == "PodMonitor":
            (endpoint,) = one["spec"]["podMetricsEndpoints"]
            authority, token = endpoint["tlsConfig"]["ca"]["secret"], endpoint["authorization"]["credentials"]
            wanted[authority["name"]] = {authority["key"], token["key"]}
            if endpoint["scheme"] != "https" or token["name"] != authority["name"]:
                yield "the monitor does not use TLS and a token"
    page = (ours.ROOT / "docs/kubernetes.md").read_text().replace("\\\n", " ")
    for name, keys in wanted.items():
        command = re.search(rf"create secret generic {name} (.*)", page)
        if not command or set(re.findall(r"--from-(?:file|literal)=([\w.]+)=", command[1])) != keys:
            yield f"docs/kubernetes.md does not make the secret {name} with {', '.join(sorted(keys))}"


def closed(overlay, documents):
    """Checks that clients need a token, except in the overlay for tests."""
    insecure = kustomized.environment(documents, "bitacora-0").get("BITACORA_INSECURE")
    if insecure != ("clients" if overlay == "dev" else None):
        yield f"BITACORA_INSECURE is {insecure}"
    if any(one["kind"] == "Secret" for one in documents):
        yield "a secret is in the repository"


def watching(documents):
    """Checks rules and dashboards against the repository, and the labels of the PodMonitor."""
    import yaml

    rules = kustomized.find(documents, "PrometheusRule")["spec"]["groups"]
    paths = sorted(ours.RULES.glob("*.yml"), reverse=True)
    if rules != [group for path in paths for group in yaml.safe_load(path.read_text())["groups"]]:
        yield "the PrometheusRule is not what deploy/prometheus/rules says"
    boards = {}
    for one in documents:
        if one["kind"] == "ConfigMap" and one["metadata"]["labels"].get("grafana_dashboard") == "1":
            boards.update(one["data"])
            if sum(len(text.encode()) for text in one["data"].values()) > CONFIG_MAP_MAX_BYTES:
                yield f"{named(one)} is larger than a ConfigMap may be"
    if boards != {path.name: path.read_text() for path in ours.DASHBOARDS.glob("*.json")}:
        yield "the ConfigMaps' boards are not grafana/dashboards"
    (endpoint,) = kustomized.find(documents, "PodMonitor")["spec"]["podMetricsEndpoints"]
    gives = {one["targetLabel"]: one for one in endpoint["relabelings"]}
    if gives.get("job", {}).get("replacement") != "bitacora":
        yield "the monitor does not say job=bitacora"
    if gives.get("instance", {}).get("sourceLabels") != ["__meta_kubernetes_pod_name"]:
        yield "instance is not the pod's name, which is the node's"
    if "cluster" not in gives:
        yield "the monitor gives no cluster"


def faults_in(overlay, documents, schemas):
    """All faults of an overlay."""
    yield from schemas.faults(documents)
    try:
        for check in (variables, members, services, pod, volumes):
            yield from check(documents)
        yield from closed(overlay, documents)
        if overlay != "dev":
            yield from watching(documents)
    except (KeyError, IndexError, ValueError, TypeError) as error:
        # A missing field is a fault too. The schema reports the details.
        yield f"a field is missing or not what it should be: {error!r}"


def restoring(documents):
    """Checks that restore.yaml has the same pod, image and paths as the base."""
    stateful_set = kustomized.find(documents, "StatefulSet")
    only, base = kustomized.restore()["Pod"]["spec"], kustomized.container(stateful_set)
    (container,) = only["containers"]
    name = f"{stateful_set['metadata']['name']}-0"
    made = kustomized.environment(documents, name)
    known = {"POD_NAMESPACE": stateful_set["metadata"]["namespace"]}
    said = {kustomized.expanded(one, known) for one in container["args"]}
    wanted = {
        "restore",
        f"--data-dir={made['BITACORA_DATA_DIR']}",
        f"--node-id={made['BITACORA_NODE_ID']}",
        f"--advertise={made['BITACORA_ADVERTISE']}",
    }
    if missing := wanted - said:
        yield f"restore.yaml does not say {', '.join(sorted(missing))}"
    claim = kustomized.restore()["PersistentVolumeClaim"]["metadata"]["name"]
    if claim != f"{stateful_set['spec']['volumeClaimTemplates'][0]['metadata']['name']}-{name}":
        yield f"restore.yaml fills {claim}, which is not the volume of {name}"
    volumes = {one["name"]: one for one in only["volumes"]}
    if volumes["data"]["persistentVolumeClaim"]["claimName"] != claim:
        yield f"restore.yaml: its pod does not fill {claim}"
    security = stateful_set["spec"]["template"]["spec"]["securityContext"]
    if container["image"].partition(":")[0] != base["image"].partition(":")[0]:
        yield "restore.yaml has another image"
    if any(security[one] != only["securityContext"].get(one) for one in ("runAsUser", "fsGroup")):
        yield "restore.yaml has another user"


def checkov(overlay, documents, program):
    """The findings of checkov for an overlay."""
    import yaml

    with tempfile.TemporaryDirectory(prefix="bitacora-manifests-") as place:
        path = pathlib.Path(place) / "all.yaml"
        path.write_text(yaml.safe_dump_all(documents))
        # Prevents downloads: the package contains all checks.
        command = [program / "checkov", "--framework", "kubernetes", "--skip-download", "--quiet"]
        ran = subprocess.run(
            [*command, "--compact", "-o", "json", "-f", path], stdout=subprocess.PIPE, text=True
        )
        found = json.loads(ran.stdout)
    if found["summary"]["passed"] < 50 or found["summary"]["parsing_errors"]:
        yield None, f"{overlay}: checkov looked at too little: {found['summary']}"
    for one in found["results"]["failed_checks"]:
        words = f"{overlay}: {one['check_id']} {one['check_name']}: {one['resource']}"
        yield (overlay, one["check_id"]), words


# Faults that the checks must find: description, overlay, whether the schemas alone must find the
# fault, and the function that plants it.
def planted():
    def stateful(change):
        return lambda documents: change(kustomized.find(documents, "StatefulSet")["spec"])

    def container(change):
        return lambda documents: change(kustomized.container(kustomized.find(documents, "StatefulSet")))

    def of(kind, change, name=None):
        return lambda documents: change(kustomized.find(documents, kind, name)["spec"])

    def rename(name, other):
        def change(fields):
            fields[other] = fields.pop(name)

        return change

    def variable(which, **to):
        return lambda fields: next(one for one in fields["env"] if one["name"] == which).update(to)

    def rule(change):
        return of("PrometheusRule", lambda spec: change(spec["groups"][-1]["rules"][0]))

    def endpoint(change):
        return of("PodMonitor", lambda spec: change(spec["podMetricsEndpoints"][0]))

    # Wrong fields and types. The schemas alone must find these faults.
    yield (
        "misspelt field of a StatefulSet",
        "dev",
        True,
        stateful(rename("podManagementPolicy", "podManagmentPolicy")),
    )
    yield (
        "misspelt field of a pod",
        "dev",
        True,
        stateful(lambda spec: rename("enableServiceLinks", "enableServiceLink")(spec["template"]["spec"])),
    )
    yield (
        "misspelt field of a probe",
        "prod",
        True,
        container(lambda one: rename("failureThreshold", "failureTreshold")(one["startupProbe"])),
    )
    yield "text for a number", "dev", True, stateful(lambda spec: spec.update(replicas="three"))
    yield (
        "number for a switch",
        "prod",
        True,
        container(lambda one: one["securityContext"].update(readOnlyRootFilesystem=1)),
    )
    yield "number for a variable's text", "dev", True, container(variable("BITACORA_LISTEN", value=5000))
    yield (
        "misspelt field of a Service",
        "dev",
        True,
        of("Service", rename("publishNotReadyAddresses", "publishNotReadyAddress"), "bitacora-peers"),
    )
    yield (
        "misspelt field of a budget",
        "dev",
        True,
        of("PodDisruptionBudget", rename("maxUnavailable", "maxUnavailble")),
    )
    yield (
        "misspelt field of a policy",
        "dev",
        True,
        of("NetworkPolicy", rename("policyTypes", "policyType"), "bitacora"),
    )
    yield (
        "misspelt field of a PodMonitor",
        "monitoring",
        True,
        endpoint(rename("scrapeTimeout", "scrapeTimout")),
    )
    yield (
        "time without a unit in a PodMonitor",
        "monitoring",
        True,
        endpoint(lambda one: one.update(interval="10")),
    )
    yield "misspelt field of a PrometheusRule", "prod", True, rule(rename("expr", "exp"))
    yield (
        "number for a time in a PrometheusRule",
        "monitoring",
        True,
        rule(lambda one: one.update({"for": 5})),
    )
    # Contradictions between two places. The schemas cannot find these faults.
    yield (
        "variable that is no option",
        "dev",
        False,
        container(variable("BITACORA_DATA_DIR", name="BITACORA_DATADIR")),
    )
    yield (
        "variable above what it names",
        "dev",
        False,
        container(lambda one: one["env"].append(one["env"].pop(0))),
    )
    yield "founder that is not started", "dev", False, stateful(lambda spec: spec.update(replicas=2))
    yield (
        "founding without a look at those who came later",
        "dev",
        False,
        container(variable("BITACORA_JOIN", value="http://bitacora.$(POD_NAMESPACE).svc:5000")),
    )
    yield (
        "service of other pods",
        "dev",
        False,
        of(
            "Service",
            lambda spec: spec["selector"].update({"app.kubernetes.io/component": "server"}),
            "bitacora",
        ),
    )
    yield (
        "clients sent to whom is not ready",
        "dev",
        False,
        of("Service", lambda spec: spec.update(publishNotReadyAddresses=True), "bitacora"),
    )
    yield (
        "probe of a route that is not there",
        "dev",
        False,
        container(lambda one: one["livenessProbe"]["httpGet"].update(path="/healthz")),
    )
    yield (
        "alive only with a majority",
        "dev",
        False,
        container(lambda one: one["livenessProbe"]["httpGet"].update(path="/readyz")),
    )
    yield (
        "hook that outlives the grace period",
        "dev",
        False,
        stateful(lambda spec: spec["template"]["spec"].update(terminationGracePeriodSeconds=30)),
    )
    yield (
        "hook that removes a member",
        "dev",
        False,
        container(lambda one: one["lifecycle"]["preStop"]["exec"]["command"].insert(2, "remove")),
    )
    yield (
        "clients without a token in production",
        "prod",
        False,
        container(lambda one: one["env"].append({"name": "BITACORA_INSECURE", "value": "clients"})),
    )
    yield (
        "secret in another directory than the node's",
        "prod",
        False,
        container(lambda one: one["volumeMounts"][1].update(mountPath="/run/bitacora")),
    )
    yield (
        "probe without TLS",
        "prod",
        False,
        container(lambda one: one["readinessProbe"]["httpGet"].pop("scheme")),
    )
    yield (
        "metrics with a secret that nobody makes",
        "monitoring",
        False,
        endpoint(lambda one: one["authorization"]["credentials"].update(key="password")),
    )
    yield "rule that the repository has not", "prod", False, rule(lambda one: one.update(expr="vector(1)"))
    yield (
        "metrics under another job",
        "monitoring",
        False,
        endpoint(lambda one: one["relabelings"][0].update(replacement="nodes")),
    )


def main():
    program = python_packages()
    environment = ours.tools()
    for tool in ("kustomize", "kubectl"):
        if not shutil.which(tool, path=environment["PATH"]):
            raise SystemExit(f"missing: {tool}")
    faults = []
    if subprocess.run([kustomized.DIRECTORY / "generate.py", "--check"]).returncode:
        faults.append("the PrometheusRule is not what the generator makes")
    schemas = Schemas()
    overlays = {one: kustomized.build(one, environment) for one in kustomized.OVERLAYS}
    needless, clean = set(ARGUED), {}
    for overlay, documents in overlays.items():
        clean[overlay] = set(faults_in(overlay, documents, schemas))
        found = [f"{overlay}: {fault}" for fault in sorted(clean[overlay])]
        for key, words in checkov(overlay, documents, program):
            needless.discard(key)
            if key not in ARGUED:
                found.append(words)
        print(f"{overlay}: {len(documents)} documents, {len(found)} faults", flush=True)
        faults += found
    faults += [f"{overlay}: {check} is argued and not found" for overlay, check in sorted(needless)]
    # restore.yaml is not part of an overlay. It is applied by hand in the namespace of the base.
    restore = list(kustomized.restore().values())
    faults += [f"restore.yaml: {fault}" for fault in schemas.faults(restore)]
    faults += restoring(overlays["monitoring"])
    # `kubectl apply -k` uses its own copy of kustomize.
    for overlay in kustomized.OVERLAYS:
        path = kustomized.DIRECTORY / "overlays" / overlay
        made = [
            subprocess.run([*tool, path], env=environment, check=True, stdout=subprocess.PIPE).stdout
            for tool in (["kustomize", "build"], ["kubectl", "kustomize"])
        ]
        if made[0] != made[1]:
            faults.append(f"{overlay}: kustomize and kubectl make different manifests")
    count = 0
    for what, overlay, by_schema, plant in planted():
        documents = copy.deepcopy(overlays[overlay])
        plant(documents)
        check = schemas.faults(documents) if by_schema else faults_in(overlay, documents, schemas)
        count += 1
        if not set(check) - clean[overlay]:
            faults.append(f"planted and not found: {what}, in {overlay}")
    versions = f"Kubernetes {VERSIONS[0]} to {VERSIONS[-1]}"
    return ours.report(f"{len(overlays)} overlays, {versions}, {count} planted faults", faults)


if __name__ == "__main__":
    sys.exit(main())
