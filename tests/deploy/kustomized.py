"""Shared by the checks of deploy/kubernetes: builds overlays and computes a pod's environment."""

import re
import runpy
import subprocess

import yaml

from cluster import ROOT

DIRECTORY = ROOT / "deploy/kubernetes"
CHART = ROOT / "deploy/helm/bitacora"
OVERLAYS = ["dev", "monitoring", "prod"]
REFERENCE = re.compile(r"\$(?:\$|\(([A-Za-z_][A-Za-z0-9_.-]*)\))")


def find_helm():
    """The path of the Helm that renders the overlays."""
    return runpy.run_path(str(DIRECTORY / "generate.py"))["find_helm"]()


def build(overlay, environment):
    """The documents that `kustomize build` prints."""
    built = subprocess.run(
        ["kustomize", "build", DIRECTORY / "overlays" / overlay],
        env=environment,
        check=True,
        stdout=subprocess.PIPE,
        text=True,
    )
    return list(yaml.safe_load_all(built.stdout))


def restore():
    """The documents of restore.yaml, by kind."""
    return {
        one["kind"]: one for one in yaml.safe_load_all((DIRECTORY / "restore.yaml").read_text())
    }


def find(documents, kind, name=None):
    """The only document of this kind, and with this name if given."""
    found = [
        one for one in documents if one["kind"] == kind and name in (None, one["metadata"]["name"])
    ]
    assert len(found) == 1, f"expected one {kind} {name or ''}, found {len(found)}"
    return found[0]


def container(stateful_set):
    """The only container of the StatefulSet's pods."""
    (only,) = stateful_set["spec"]["template"]["spec"]["containers"]
    return only


def secret(stateful_set):
    """The volume with the cluster secret."""
    volumes = stateful_set["spec"]["template"]["spec"]["volumes"]
    (only,) = (one["secret"] for one in volumes if "secret" in one)
    return only


def expand(text, known):
    """Replaces $(NAME) in a value. Unknown names stay as they are, and $$ becomes $."""

    def value(found):
        if found[1] is None:
            return "$"
        return known.get(found[1], found[0])

    return REFERENCE.sub(value, text)


def environment(documents, pod):
    """The environment of the container in `pod`, as the kubelet computes it."""
    stateful_set = find(documents, "StatefulSet")
    fields = {
        "metadata.name": pod,
        "metadata.namespace": stateful_set["metadata"]["namespace"],
    }
    env, known = {}, {}
    for source in container(stateful_set).get("envFrom", []):
        if "configMapRef" in source:
            env.update(find(documents, "ConfigMap", source["configMapRef"]["name"])["data"])
    for one in container(stateful_set)["env"]:
        if "value" in one:
            # The kubelet replaces $(NAME) only by variables from `envFrom`, or above it in `env`.
            known[one["name"]] = expand(one["value"], env | known)
            continue
        (kind,) = one["valueFrom"]
        assert kind == "fieldRef", f"{one['name']}: {kind} is not known here"
        known[one["name"]] = fields[one["valueFrom"]["fieldRef"]["fieldPath"]]
    return env | known


def initial_members(env):
    """The initial members in an environment: {name: URL}."""
    return dict(one.split("=", 1) for one in env["BITACORA_PEERS"].split(","))


def seconds(text):
    """Converts a duration such as 20s, 500ms or 2m to seconds."""
    number, unit = re.fullmatch(r"(\d+)(ms|s|m)", text).groups()
    return int(number) * {"ms": 0.001, "s": 1, "m": 60}[unit]
