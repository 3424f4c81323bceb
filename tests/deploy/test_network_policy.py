"""Evaluates the network policies of the chart and the overlays for the common platforms.

No packet is sent. Each destination is written as the platform's network plugin sees it, which is
mostly after the translation of a service's address and port.
"""

import dataclasses
import ipaddress
import os
import re
import subprocess

import pytest
import yaml

import kustomized
from cluster import ROOT

NAMESPACE = "bitacora"
NAMESPACE_LABELS = {"shop": {"bitacora-clients": "allowed"}}


@dataclasses.dataclass
class Pod:
    namespace: str
    labels: dict = dataclasses.field(default_factory=dict)


# A destination is a pod, an address outside the network of pods, or this: an address of the pod's own
# machine under Cilium. Only a rule without `to` matches it (cilium/cilium#18644).
CILIUM_HOST = object()
INTERNET = "203.0.113.7"
METADATA_SERVICE = "169.254.169.254"
KUBE_DNS = Pod("kube-system", {"k8s-app": "kube-dns"})
CLIENT = {"bitacora-client": "true"}
PROMETHEUS = Pod("monitoring", {"app.kubernetes.io/name": "prometheus"})

RESOLVERS = {
    "kubeadm, k3s, RKE2, EKS, AKS and GKE with kube-dns": (KUBE_DNS, 53),
    # nmstate/kubernetes-nmstate#1570
    "OpenShift": (Pod("openshift-dns"), 5353),
    # cilium/cilium#13308
    "Gardener": (KUBE_DNS, 8053),
    # tektoncd/operator#4001
    "GKE with Cloud DNS": (METADATA_SERVICE, 53),
    "GKE with Cloud DNS and the node cache": ("169.254.20.10", 53),
    # The cache answers on the address of the service (gardener/gardener#2745). GKE's is not private.
    "GKE with kube-dns and the node cache": ("34.118.224.10", 53),
    "node-local-dns on the address of the service": ("10.96.0.10", 53),
    "node-local-dns behind a redirect of Cilium": (
        Pod("kube-system", {"k8s-app": "node-local-dns"}),
        53,
    ),
    "kubespray": ("169.254.25.10", 53),
    # "Use Network Policies with EKS Auto Mode", in the user guide of EKS.
    "EKS Auto Mode": ("10.100.0.10", 53),
    "EKS Auto Mode with IPv6": ("fd12:3456:789a::a", 53),
    # "Configure LocalDNS", in the documentation of AKS.
    "AKS with LocalDNS": ("169.254.10.11", 53),
    "AKS with LocalDNS and Cilium, as in AKS Automatic": (CILIUM_HOST, 53),
}
GKE_IDENTITY = ("169.254.169.252", 988)
# The bucket, and where a node gets its credentials.
IDENTITIES = {
    "GKE": ("gs://backups", GKE_IDENTITY),
    "GKE with Dataplane V2": ("gs://backups", (METADATA_SERVICE, 80)),
    "EKS Pod Identity": ("s3://backups", ("169.254.170.23", 80)),
    "EKS Pod Identity with IPv6": ("s3://backups", ("fd00:ec2::23", 80)),
    "EKS Pod Identity with Cilium": ("s3://backups", (CILIUM_HOST, 80)),
    "a token service, as for IAM roles of service accounts": ("s3://backups", (INTERNET, 443)),
    "a managed identity of Azure": ("az://backups", (METADATA_SERVICE, 80)),
}
# What no pod needs without backups and traces.
UNNEEDED = {
    "HTTPS": (INTERNET, 443),
    "SSH": (INTERNET, 22),
    "the metadata service": (METADATA_SERVICE, 80),
    "GKE's metadata service": GKE_IDENTITY,
    "the API server": ("10.0.0.1", 6443),
    "the kubelet": (CILIUM_HOST, 10250),
    "the metrics of CoreDNS": (KUBE_DNS, 9153),
    "OpenShift's DNS port elsewhere": (INTERNET, 5353),
    "Gardener's DNS port elsewhere": (Pod("kube-system"), 8053),
    "another pod": (Pod(NAMESPACE), 5000),
    "a collector": (Pod("monitoring"), 4318),
}


def selects(selector, labels):
    expressions = selector.get("matchExpressions", [])
    assert all(one["operator"] == "In" for one in expressions)
    return selector.get("matchLabels", {}).items() <= labels.items() and all(
        labels.get(one["key"]) in one["values"] for one in expressions
    )


def matches_peer(peer, other):
    if "ipBlock" in peer:
        (cidr,) = peer["ipBlock"].values()
        return isinstance(other, str) and ipaddress.ip_address(other) in ipaddress.ip_network(cidr)
    if not isinstance(other, Pod):
        return False
    name = "kubernetes.io/metadata.name"
    namespace = peer.get("namespaceSelector", {"matchLabels": {name: NAMESPACE}})
    labels = NAMESPACE_LABELS.get(other.namespace, {}) | {name: other.namespace}
    return selects(namespace, labels) and selects(peer.get("podSelector", {}), other.labels)


def matches_rule(rule, other, port, protocol):
    """A port's name matches nothing here, because not all network plugins resolve it."""
    peers = rule.get("to") or rule.get("from")
    ports = [(one["port"], one.get("protocol", "TCP")) for one in rule.get("ports", [])]
    is_peer = not peers or any(matches_peer(peer, other) for peer in peers)
    return is_peer and (not ports or (port, protocol) in ports)


class Policies:
    """The policies in these documents, as they apply to the pod of a component."""

    def __init__(self, documents, component="node"):
        templates = [one.get("spec", {}).get("template", one) for one in documents]
        (labels,) = (
            one["metadata"]["labels"]
            for one in templates
            if "containers" in one.get("spec", {})
            and one["metadata"]["labels"]["app.kubernetes.io/component"] == component
        )
        self.pod = Pod(NAMESPACE, labels)
        policies = [one["spec"] for one in documents if one["kind"] == "NetworkPolicy"]
        self.policies = [one for one in policies if selects(one["podSelector"], labels)]

    def allows(self, direction, *connection):
        policies = [one for one in self.policies if direction in one["policyTypes"]]
        rules = [rule for one in policies for rule in one.get(direction.lower(), [])]
        return not policies or any(matches_rule(rule, *connection) for rule in rules)

    def reaches(self, destination, port, protocol="TCP"):
        return self.allows("Egress", destination, port, protocol)

    def admits(self, source, port=5000):
        return self.allows("Ingress", source, port, "TCP")

    def unneeded(self):
        return {name for name, destination in UNNEEDED.items() if self.reaches(*destination)}


@pytest.fixture(scope="module")
def render():
    helm = kustomized.find_helm()

    def render(**values):
        command = [helm, "template", "bitacora", kustomized.CHART, "--kube-version=1.34.0"]
        command += ["--namespace", NAMESPACE, "--values=-"]
        rendered = subprocess.check_output(command, input=yaml.safe_dump(values), text=True)
        return [one for one in yaml.safe_load_all(rendered) if one]

    return render


@pytest.fixture(scope="module")
def chart(render):
    return render()


@pytest.fixture(scope="module")
def defaults(chart, tools_env):
    """The policies of each pod that talks to the nodes, under default settings."""
    pods = {name: Policies(chart, name) for name in ("node", "test", "scale-check")}
    overlays = {name: Policies(kustomized.build(name, tools_env)) for name in kustomized.OVERLAYS}
    return pods | overlays


@pytest.mark.parametrize("platform", RESOLVERS)
def test_every_pod_resolves_names(defaults, platform):
    for name, policies in defaults.items():
        for protocol in ("UDP", "TCP"):
            assert policies.reaches(*RESOLVERS[platform], protocol), f"{name}, {protocol}"


def test_every_pod_reaches_the_nodes(defaults):
    nodes = defaults["node"]
    for name, policies in defaults.items():
        assert policies.reaches(nodes.pod, 5000) and nodes.admits(policies.pod), name


def test_no_pod_reaches_more_than_it_needs(defaults):
    for name, policies in defaults.items():
        sends_traces = name in ("monitoring", "prod")
        assert policies.unneeded() == ({"a collector"} if sends_traces else set()), name


def test_nodes_admit_only_clients_and_prometheus(defaults):
    strangers = [Pod(NAMESPACE), Pod("shop"), Pod("other", CLIENT), Pod("monitoring"), INTERNET]
    for name in ("node", *kustomized.OVERLAYS):
        nodes = defaults[name]
        assert nodes.admits(Pod(NAMESPACE, CLIENT)) and nodes.admits(Pod("shop", CLIENT)), name
        assert nodes.admits(PROMETHEUS) == (name in ("monitoring", "prod")), name
        assert not any(map(nodes.admits, strangers)), name


def test_the_restore_pod_has_no_network():
    policies = Policies(list(kustomized.restore().values()), "restore")
    assert not policies.unneeded() and not policies.reaches(KUBE_DNS, 53, "UDP")
    assert not policies.admits(Pod(NAMESPACE, CLIENT))


def test_dns_servers_narrow_port_53(render):
    documents = render(networkPolicy={"dnsServers": [{"ipBlock": {"cidr": "10.100.0.10/32"}}]})
    for component in ("node", "test", "scale-check"):
        policies = Policies(documents, component)
        assert policies.reaches("10.100.0.10", 53, "UDP")
        assert not policies.reaches(INTERNET, 53, "UDP") and not policies.reaches(INTERNET, 53)


@pytest.mark.parametrize("platform", IDENTITIES)
def test_nodes_with_a_bucket_get_their_identity(render, platform):
    url, identity = IDENTITIES[platform]
    nodes = Policies(render(backup={"url": url}))
    assert nodes.reaches(*identity) and nodes.reaches(INTERNET, 443)


BUCKET = {"HTTPS", "the metadata service"}
GCS = BUCKET | {"GKE's metadata service"}


@pytest.mark.parametrize(
    ("values", "needed"),
    [
        ({"backup": {"url": "s3://backups"}}, BUCKET),
        ({"backup": {"url": "gs://backups"}}, GCS),
        ({"restore": {"url": "gs://backups"}}, GCS),
        ({"options": {"BITACORA_BACKUP_DIR": "gs://backups"}}, GCS),
        ({"extraEnv": [{"name": "BITACORA_RESTORE_FROM", "value": "gs://backups"}]}, GCS),
        ({"backup": {"url": "gs://b"}, "networkPolicy": {"objectStoragePorts": [443]}}, {"HTTPS"}),
        ({"backup": {"url": "/mnt/backups"}}, set()),
        ({"restore": {"url": "gs://backups", "enabled": False}}, set()),
        ({"monitoring": {"enabled": True}}, {"a collector"}),
        ({"extraEnv": [{"name": "OTEL_EXPORTER_OTLP_ENDPOINT"}]}, set()),
    ],
    ids=str,
)
def test_values_open_only_what_they_need(render, values, needed):
    documents = render(**values)
    assert Policies(documents).unneeded() == needed
    assert not Policies(documents, "test").unneeded()


@pytest.mark.parametrize(
    ("url", "collector", "elsewhere"),
    [
        ("http://otel.tracing.svc:4318", (Pod("tracing"), 4318), (INTERNET, 4318)),
        ("http://otel.tracing.svc.cluster.local/a:1", (Pod("tracing"), 80), (Pod("shop"), 80)),
        ("http://otel.monitoring:4318/", (Pod("monitoring"), 4318), (INTERNET, 4318)),
        ("https://traces.example.com/v1/traces", (INTERNET, 443), (INTERNET, 80)),
        ("http://collector.internal:4318", (INTERNET, 4318), (INTERNET, 443)),
        ("http://$(HOST_IP):4318", (CILIUM_HOST, 4318), (CILIUM_HOST, 10250)),
        ("HTTP://otel.tracing.svc:4318", (Pod("tracing"), 4318), (INTERNET, 4318)),
        ("http://otel.$(NS).svc:4318", (Pod("tracing"), 4318), (Pod("tracing"), 80)),
        ("http://[fd00::1]", ("fd00::1", 80), ("fd00::1", 1)),
    ],
)
def test_nodes_reach_their_collector(render, url, collector, elsewhere):
    for values in (
        {"options": {"OTEL_EXPORTER_OTLP_ENDPOINT": url}},
        {"extraEnv": [{"name": "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "value": url}]},
    ):
        nodes = Policies(render(**values))
        assert nodes.reaches(*collector) and not nodes.reaches(*elsewhere)
        assert not nodes.admits(PROMETHEUS)


def test_a_collector_with_a_secret_url_is_expected_in_the_monitoring_namespace(render):
    source = {"secretKeyRef": {"name": "traces", "key": "url"}}
    variable = {"name": "OTEL_EXPORTER_OTLP_ENDPOINT", "valueFrom": source}
    nodes = Policies(render(monitoring={"enabled": True}, extraEnv=[variable]))
    assert nodes.unneeded() == {"a collector"}


def test_the_documented_patch_opens_a_bucket(tools_env, tmp_path):
    page = (ROOT / "docs/kubernetes.md").read_text()
    patch = re.search(r"```yaml\n(  - target: {kind: NetworkPolicy.*?)```", page, re.S)[1]
    base = os.path.relpath(kustomized.DIRECTORY / "base", tmp_path)
    (tmp_path / "kustomization.yaml").write_text(f"resources: [{base}]\npatches:\n{patch}")
    built = subprocess.check_output(["kustomize", "build", tmp_path], env=tools_env)
    nodes = Policies(list(yaml.safe_load_all(built)))
    assert nodes.unneeded() == GCS
    assert all(nodes.reaches(*identity) for _, identity in IDENTITIES.values())
