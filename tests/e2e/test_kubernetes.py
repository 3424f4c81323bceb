"""Runs bitacora under a real Kubernetes, as its datastore, and on it. Needs root.

On Kubernetes, the tests run the commands of docs/kubernetes.md, while a pod writes through the
service without retries. They share one installation.
"""

import contextlib
import json
import logging
import re
import shutil
import subprocess
import time

import pytest

import kube
import s3
from cluster import ROOT

GUIDE = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/kubernetes.md").read_text(), re.S)
OBJECTS, OBJECTS_PER_STEP = 2000, 250
IMAGE = {"repository": "bitacora", "tag": "dev", "digest": ""}
ENCRYPTED = b'{"format":"bitacora-encrypted"'
# Small enough for three machines that share one host.
RESOURCES = {"requests": {"cpu": "50m", "memory": "64Mi"}, "limits": {"memory": "512Mi"}}
# Prints the number of each write, and whether it was acknowledged. Each has its own source port:
# conntrack keeps a connection to a dead machine for minutes, and would send a new connection from
# the same port to the same dead pod.
WRITER = """
n=0
while true; do
  n=$((n + 1))
  if curl -sSfk -m 10 -o /dev/null -X PUT -d "$n" --oauth2-bearer "$TOKEN" \\
    --local-port $((1024 + n)) \\
    "https://$BITACORA_SERVICE_HOST:5000/v1/kv/w/$n" 2>/tmp/error
  then echo "ok $n"; else echo "failed $n $(date +%T) $(head -n 1 /tmp/error)"; fi
  sleep 0.1
done
"""


def guide(words):
    """The only block of commands in the guide that has these words."""
    (block,) = (block for block in GUIDE if words in block)
    return block


@pytest.fixture(scope="module")
def cluster(workdir, tools_env):
    cluster = kube.create(workdir, tools_env)
    for name in ("deploy", "grafana"):
        shutil.copytree(ROOT / name, workdir / name)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def local(cluster):
    if not isinstance(cluster, kube.Local):
        pytest.skip("kind's datastore cannot be replaced")
    return cluster


def use_bitacora(cluster):
    if isinstance(cluster, kube.Local) and cluster.datastore != "bitacora":
        cluster.move()


def test_kubernetes_moves_from_etcd_to_bitacora_and_back(local):
    def objects():
        found = local.get("deployments,replicasets,pods,secrets,configmaps,serviceaccounts")
        return found["items"]

    local.sh("kubectl create deployment app --image busybox:1.37 --replicas 3 -- sleep inf")
    local.sh("kubectl rollout status deployment/app --timeout 5m")
    version = 0
    for _ in range(2):
        before = objects()
        local.move()
        assert objects() == before
        # A write, the controllers and a kubelet work, and no version is given out again.
        secret = f"kubectl create secret generic after-{local.moves} -o json"
        previous, version = (
            version,
            int(json.loads(local.sh(secret))["metadata"]["resourceVersion"]),
        )
        assert version > max(previous, *(int(one["metadata"]["resourceVersion"]) for one in before))
        local.sh(f"kubectl scale deployment/app --replicas {3 + local.moves}")
        local.wait(f"kubectl get deployment app | grep -q ' {3 + local.moves}/'")
        pods = [one for one in before if one["kind"] == "Pod"]
        for pod in pods:
            now = local.get(f"pod {pod['metadata']['name']}")
            assert now["status"]["containerStatuses"] == pod["status"]["containerStatuses"]
    local.sh("kubectl delete deployment app")


def test_a_client_without_a_certificate_reads_nothing(local):
    use_bitacora(local)
    command = local.etcdctl("get --prefix /registry")
    assert "/registry" in local.sh(f"{command} --keys-only")
    refused = local.run(command.replace("--cert client.crt --key client.key", ""))
    assert refused.returncode and not refused.stdout


def store_cli(local):
    """The command line for the datastore of Kubernetes."""
    token = local.sh("bitacora secret admin-token store.secret").strip()
    variables = (
        f"BITACORA_URL={local.endpoints()[0]} BITACORA_CA_FILE=ca.crt BITACORA_TOKEN={token}"
    )
    return f"on control env {variables} bitacora"


def test_one_rollback_brings_back_a_deleted_namespace(local):
    use_bitacora(local)
    migration = (ROOT / "docs/guides/migration.md").read_text()
    (commands,) = re.findall(r"```sh\n(bitacora log /registry/namespaces.*?)```", migration, re.S)
    find, rollback = commands.replace("bitacora ", f"{store_cli(local)} ").split("\n", 1)
    for name in ("shop", "shop-test"):
        local.sh(f"""
            kubectl create namespace {name}
            kubectl -n {name} create secret generic db --from-literal password=first
            kubectl -n {name} create deployment web --image busybox:1.37 -- sleep inf
            kubectl -n {name} rollout status deployment/web --timeout 5m
        """)
    secret = local.get("-n shop secret db")
    local.sh("kubectl delete namespace shop --timeout 5m")
    local.sh("""kubectl -n shop-test patch secret db -p '{"stringData":{"password":"second"}}'""")
    other = local.get("-n shop-test secrets,deployments,pods")["items"]

    _, deletion, *_ = map(json.loads, local.sh(f"{find} -o json").splitlines())
    local.sh(f"INDEX={deletion['index']}\n{rollback.strip()} --yes")

    assert local.get("namespace shop")["status"]["phase"] == "Active"
    restored = local.get("-n shop secret db")
    assert restored["data"] == secret["data"]
    assert restored["metadata"]["uid"] == secret["metadata"]["uid"]
    local.wait("kubectl -n shop exec deployment/web -- true")
    assert local.get("-n shop-test secrets,deployments,pods")["items"] == other
    last = local.sh(f"{store_cli(local)} log /registry/namespaces/shop -n 1 -o json")
    whole = local.sh(f"{store_cli(local)} log --from {json.loads(last)['index']} -n 1 -o json")
    keys = [change["key"] for change in json.loads(whole)["changes"]]
    assert all("shop" in key.split("/")[2:] for key in keys), keys
    local.sh("kubectl delete namespace shop shop-test --wait=false")


def test_a_deleted_configmap_is_found_after_a_compaction_and_put_back(local):
    use_bitacora(local)
    local.sh("kubectl create configmap prices --from-literal coffee=3")
    local.sh("kubectl delete configmap prices")
    local.sh(local.etcdctl(f"compact {local.store_status(0)['header']['revision']}"))
    bitacora = store_cli(local)
    log = local.sh(f"{bitacora} log /registry/configmaps/default/prices -o json")
    deletion = json.loads(log.splitlines()[-1])
    assert deletion["changes"][0]["op"] == "delete" and deletion["author"].startswith("cert:")
    local.sh(f"{bitacora} undo {deletion['index']}")
    assert local.get("configmap prices")["data"] == {"coffee": "3"}


def test_no_event_is_missed_while_the_datastore_fails(local):
    def kill_leader():
        statuses = [local.store_status(number) for number in range(3)]
        leader = [one["header"]["member_id"] for one in statuses].index(statuses[0]["leader"])
        local.kill(f"store{leader}")
        local.start_store(leader)

    def restart_all():
        for number in range(3):
            local.kill(f"store{number}")
        for number in range(3):
            local.start_store(number)

    use_bitacora(local)
    local.sh("kubectl create namespace events")
    path = "/api/v1/namespaces/events/secrets"
    start = json.loads(local.sh(f"kubectl get --raw {path}"))["metadata"]["resourceVersion"]
    watch = f"{path}?watch=true&resourceVersion={start}"
    kubectl = f"{ROOT}/target/conda/kubernetes/bin/kubectl --kubeconfig pki/admin.conf"
    local.spawn("watch", f"{kubectl} get --raw '{watch}'")
    names = [f"s{number}" for number in range(OBJECTS)]
    faults = {2: kill_leader, 4: restart_all, 6: kill_leader}
    for step, first in enumerate(range(0, OBJECTS, OBJECTS_PER_STEP)):
        batch = names[first : first + OBJECTS_PER_STEP]
        items = [{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": one}} for one in batch]
        document = {"apiVersion": "v1", "kind": "List", "items": items}
        (local.directory / "batch.json").write_text(json.dumps(document))
        apply = "kubectl -n events apply --server-side --validate=false -f batch.json"
        options = {"cwd": local.directory, "env": local.env, "stdout": subprocess.PIPE}
        with subprocess.Popen(apply.split(), **options) as applying:
            applying.stdout.readline()
            faults.get(step, lambda: None)()
            applying.communicate()
        if applying.returncode:
            local.wait(apply)
    stored = [one["metadata"] for one in local.get("-n events secrets")["items"]]
    versions = {one["name"]: one["resourceVersion"] for one in stored}
    local.wait(f"grep -q {max(versions.values(), key=int)} watch.log")
    local.kill("watch")
    lines = (local.directory / "watch.log").read_text().splitlines()
    events = [(one["type"], one["object"]["metadata"]) for one in map(json.loads, lines)]
    assert sorted(one["name"] for kind, one in events if kind == "ADDED") == sorted(names)
    # A batch that was applied again has modified some objects.
    assert {one["name"]: one["resourceVersion"] for _, one in events} == versions


class Installation:
    """bitacora in a namespace, installed with Helm."""

    def __init__(self, cluster, namespace):
        self.cluster, self.namespace = cluster, namespace
        self.values = {"image": IMAGE, "resources": RESOURCES}

    def script(self, commands):
        (self.cluster.directory / "mine.yaml").write_text(json.dumps(self.values))
        functions = guide("store_secret() {") + guide("apply() { helm")
        return f"{functions}\nNS={self.namespace}\n{commands}"

    def sh(self, commands, stdin=None):
        return self.cluster.sh(self.script(commands), stdin)

    def wait(self, commands):
        self.cluster.wait(self.script(commands))

    def install(self):
        """Starts three nodes with a new secret, and the writer."""
        commands = guide("bitacora secret new") + guide("apply\nk rollout status")
        self.sh(f"rm -f cluster.secret\n{commands}")
        self.wait_for_voters(3)
        self.start_writer()

    def wait_for_voters(self, count):
        self.sh("k rollout status statefulset/bitacora --timeout 5m")
        self.wait(f"test $(k get pods -l $NODES --no-headers | grep -c '1/1 *Running') = {count}")
        self.wait(f"test $(b cluster members | grep -cw voter) = {count}")

    def leader(self):
        return json.loads(self.sh("b status -o json"))["leader"]

    def machine(self, pod):
        return self.sh(f"k get pod {pod} -o jsonpath={{.spec.nodeName}}")

    def start_writer(self):
        token = self.sh("b token create writer --write w/").strip()
        self.writer_machine = self.machine("bitacora-0")
        container = {"name": "writer", "image": "curlimages/curl:8.11.0"}
        container |= {"command": ["sh", "-c", WRITER], "env": [{"name": "TOKEN", "value": token}]}
        metadata = {"name": "writer", "labels": {"bitacora-client": "true"}}
        spec = {"nodeName": self.writer_machine, "containers": [container]}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
        self.sh("k create -f -", json.dumps(pod))
        self.wait("k logs writer | grep -c ^ok")

    def writes(self):
        return self.sh("k logs writer").splitlines()

    def wait_for_writes(self):
        """Waits until twenty new writes in a row have succeeded."""
        count = len(self.writes()) + 20
        self.wait(f"test $(k logs writer | tail -n +{count - 19} | tail -20 | grep -c ^ok) = 20")

    def assert_stored(self, writes):
        acknowledged = {f"w/{line.split()[1]}" for line in writes if line.startswith("ok")}
        # After a restart, DNS may keep the leader from this pod for a while.
        self.wait("b list w/")
        assert acknowledged <= set(re.findall(r"\bw/\d+", self.sh("b list w/")))

    @contextlib.contextmanager
    def under_writes(self, fault_tolerance=False):
        self.wait_for_writes()
        first, started = len(self.writes()), time.monotonic()
        yield
        self.wait_for_writes()
        writes = self.writes()
        failed = [line for line in writes[first:] if not line.startswith("ok")]
        elapsed_s = time.monotonic() - started
        logging.info("%d of %d writes failed in %d s", len(failed), len(writes) - first, elapsed_s)
        assert fault_tolerance or not failed
        self.assert_stored(writes)


@pytest.fixture(scope="module")
def installed(cluster):
    use_bitacora(cluster)
    installation = Installation(cluster, "bitacora")
    installation.install()
    return installation


def test_three_commands_of_the_guide_write_a_key(cluster):
    use_bitacora(cluster)
    apply, forward = guide("port-forward").splitlines()
    # Job control gives the second command a process group, which the trap ends.
    script = f"""
        {apply}
        set -m
        : >forward.log
        ({forward}) >forward.log 2>&1 &
        trap "kill -- -$!" EXIT
        until grep -q Forwarding forward.log; do kill -0 $!; sleep 1; done
        {"on control " if isinstance(cluster, kube.Local) else ""}{guide("curl http")}
    """
    assert '"voters":3' in cluster.sh(script)
    # Without tokens, a node checks the name by which it is called.
    dev = Installation(cluster, "bitacora-dev")
    for host in ("bitacora", "bitacora.bitacora-dev.svc.cluster.local"):
        dev.wait(f"b list --url {host}:5000")
    cluster.sh("kubectl delete namespace bitacora-dev --wait=false")


def test_install_with_kustomize(cluster):
    use_bitacora(cluster)
    installation = Installation(cluster, "from-prod")
    mine = cluster.directory / "deploy/kubernetes/overlays/mine"
    mine.mkdir(exist_ok=True)
    resources = {"op": "replace", "path": "/spec/template/spec/containers/0/resources"}
    # This cluster has no Prometheus operator.
    delete = {"apiVersion": "v1", "kind": "Any", "metadata": {"name": "any"}, "$patch": "delete"}
    patches = [
        ({"kind": "StatefulSet"}, [resources | {"value": RESOURCES}]),
        ({"group": "monitoring.coreos.com"}, delete),
    ]
    kustomization = {
        "namespace": installation.namespace,
        "resources": ["../prod"],
        "images": [{"name": "images.example.com/bitacora", "newName": "bitacora", "newTag": "dev"}],
        "patches": [{"target": target, "patch": json.dumps(patch)} for target, patch in patches],
    }
    (mine / "kustomization.yaml").write_text(json.dumps(kustomization))
    commands = ["apply() { kubectl", "bitacora secret new", "apply\nk rollout status"]
    installation.sh("rm -f cluster.secret\n" + "".join(map(guide, commands)))
    assert (
        installation.sh("b put key value >/dev/null; POD=bitacora-2 b get key").strip() == "value"
    )
    # A rollback in batches needs a temporary file.
    keys = json.dumps({f"many/{number}": 0 for number in range(2100)})
    index = json.loads(installation.sh(f"b write '{keys}' -o json"))["index"]
    rollback = f"b del --prefix many/; b rollback --prefix many/ --to {index} --yes"
    assert "2100 written" in installation.sh(rollback)
    cluster.sh(f"rm cluster.secret; kubectl delete namespace {installation.namespace} --wait=false")


def test_delete_the_leaders_pod(installed):
    with installed.under_writes():
        installed.sh(f"k delete pod {installed.leader()}")
        installed.wait_for_voters(3)


def test_rolling_restart(installed):
    installed.wait("b doctor")
    with installed.under_writes():
        installed.values["options"] = {"BITACORA_DRAIN_TIMEOUT": "9s"}
        installed.sh(guide("apply && k rollout"))
        installed.wait_for_voters(3)


def test_drain(installed):
    with installed.under_writes():
        installed.sh(f"MACHINE={installed.machine('bitacora-1')}\n{guide('kubectl drain')}")
        installed.wait_for_voters(3)


def test_scale_from_three_to_five_and_back(installed):
    with installed.under_writes():
        installed.values["replicaCount"] = 5
        installed.sh("apply")
        installed.wait_for_voters(5)
        installed.values["replicaCount"] = 3
        assert installed.cluster.run(installed.script("apply")).returncode
        refusal = installed.sh("k logs job/bitacora-scale-check")
        assert "bitacora-3" in refusal and "bitacora-4" in refusal
        installed.wait_for_voters(5)
        installed.sh(guide("b cluster remove"))
        installed.wait_for_voters(3)


def test_replace_the_disk_of_a_full_node(installed):
    # 120 of the 128 MiB that keys may take, written twice.
    token = installed.sh("b token create large --write large/").strip()
    put = f"curl -sSfk --fail-early -T /tmp/value --oauth2-bearer {token}"
    put += ' "https://$BITACORA_SERVICE_HOST:5000/v1/kv/large/[0-119]"'
    fill = f"k exec -i writer -- sh -c 'cat >/tmp/value && {put} && {put}'"
    installed.sh(fill, "x" * (1 << 20))
    restarts = "k get pod bitacora-0 bitacora-2 -o jsonpath={..restartCount}"
    before = installed.sh(restarts)
    with installed.under_writes():
        installed.sh(guide("delete pvc data-bitacora-1"))
        installed.wait_for_voters(3)
    assert installed.sh(restarts) == before
    assert len(installed.sh("POD=bitacora-1 b get large/7")) >= 1 << 20


def test_failover_needs_no_dns(installed):
    cluster = installed.cluster
    if not isinstance(cluster, kube.Local):
        pytest.skip("needs the firewall of each machine")
    machines = [installed.machine(f"bitacora-{number}") for number in range(3)]
    installed.sh("b cluster transfer bitacora-1")

    def block_dns(action):
        for machine in machines:
            cluster.sh(f"on {machine} iptables -t raw {action} PREROUTING -d 10.96.0.10 -j DROP")

    with installed.under_writes(fault_tolerance=True):
        block_dns("-I")
        try:
            cluster.sh(f"on {machines[1]} pkill -KILL -f '^/usr/local/bin/bitacora serve'")
            installed.sh("b put --timeout 10s without dns")
        finally:
            block_dns("-D")
        installed.wait_for_voters(3)
    assert "OOMKilled" not in installed.sh("k get pod bitacora-1 -o jsonpath={..lastState}")


def test_power_off_a_machine(installed):
    cluster, machine = installed.cluster, installed.machine("bitacora-2")
    installed.sh("b cluster transfer bitacora-2")
    with installed.under_writes(fault_tolerance=True):
        cluster.sh(f"power-off {machine}")
        installed.sh("b put --timeout 10s without machine")
        installed.wait(f"kubectl get node {machine} | grep -q NotReady")
        installed.sh(f"MACHINE={machine}\n{guide('kubectl taint')}")
        installed.wait("k get pod bitacora-2 | grep -q Pending")
        installed.wait_for_writes()
        cluster.sh(f"kubectl taint nodes {machine} node.kubernetes.io/out-of-service-")
        cluster.power_on(machine)
        installed.wait_for_voters(3)


def test_change_the_secret(installed):
    before = installed.sh("b secret admin-token")
    with installed.under_writes():
        installed.sh("rm -f cluster.secret\n" + guide("rotate add"))
    assert installed.sh("b secret admin-token") != before
    # The CA that Prometheus gets verifies the nodes.
    ca = installed.sh("k get secret bitacora -o jsonpath='{.data.ca\\.pem}' | base64 -d")
    scrape = "curl -sSf --cacert /tmp/ca.pem --resolve bitacora:5000:$BITACORA_SERVICE_HOST"
    scrape += " https://bitacora:5000/livez"
    installed.sh(f"k exec -i writer -- sh -c 'cat >/tmp/ca.pem && {scrape}'", ca)
    # The full node of an earlier test causes a warning about its history.
    findings = installed.sh("b doctor || [ $? = 1 ]")
    assert "can tolerate" in findings and "secret" not in findings


def test_correct_a_cluster_without_a_majority(installed):
    correct = installed.values
    with installed.under_writes(fault_tolerance=True):
        installed.values = correct | {"options": {"BITACORA_MEMORY_MAX_BYTES": "1MiB"}}
        installed.sh(guide("k delete pods -l"))
        installed.wait("test $(k get pods -l $NODES | grep -cE 'Error|CrashLoop') = 3")
        installed.values = correct
        installed.sh(guide("k delete pods -l"))
        installed.wait_for_voters(3)


@contextlib.contextmanager
def restored_from_a_file(source):
    """A new installation from a backup of `source`, which is encrypted if that has a key."""
    manifest = (ROOT / "deploy/kubernetes/restore.yaml").read_text()
    manifest = re.sub(r"images.example.com/\S+", "bitacora:dev", manifest)
    save, restore = guide("b backup"), guide("restore.yaml")
    if "existingKeySecret" in source.values.get("backup", {}):
        manifest = manifest.replace("# - --backup-key-file", "- --backup-key-file")
        save = save.replace("# with a key:", "")
        restore = restore.replace("store_secret\n", f"store_secret\n{guide('openssl rand')}")
    (source.cluster.directory / "deploy/kubernetes/restore.yaml").write_text(manifest)
    source.sh(save)
    restored = Installation(source.cluster, "bitacora-restored")
    # An earlier test may have left this namespace in its deletion.
    restored.wait('! kubectl get namespace "$NS"')
    restored.sh(restore)
    restored.wait_for_voters(3)
    yield restored
    restored.sh('kubectl delete namespace "$NS" --wait=false')


def test_backup_and_restore(installed):
    writes = installed.writes()
    with restored_from_a_file(installed) as restored:
        restored.assert_stored(writes)


def restore_to(app, index):
    """Takes a running cluster back to an entry, as the guide says."""
    app.values["restore"] = {"to": "0:0"}
    app.sh(guide("k delete pvc -l"))
    app.wait("k logs bitacora-0 | grep -c restore_failed")
    heads = app.sh("b backup list s3://backups/prod 2>&1 >/dev/null")
    check = re.search(r"--restore-to INDEX:(\d+)", heads)
    assert check, heads
    app.values["restore"] = {"to": f"{index}:{check[1]}"}
    app.sh(guide("k delete pods -l"))
    app.wait_for_voters(3)


def test_a_deleted_namespace_returns_from_its_backup_in_s3(local):
    use_bitacora(local)
    url = "http://10.77.0.1:9000"
    variables = [f"{name}={value}" for name, value in s3.SERVER_ENV.items()]
    local.spawn("s3", " ".join(["env", *variables, *s3.server_command("10.77.0.1:9000")]))
    local.wait(f"on control {s3.CURL} -X PUT {url}/backups")
    variables = [f"{name}={value}" for name, value in s3.client_env(url).items()]
    (local.directory / "s3.env").write_text("\n".join(variables))
    app = Installation(local, "from-s3")
    app.values["backup"] = {"url": "s3://backups/prod", "existingSecret": "s3"}
    app.values["backup"]["existingKeySecret"] = "backup-key"
    app.values["tokens"] = {"app": {"existingSecret": "app-token", "read": ["app/"]}}
    generate, store_token = guide("app-token").split("\n", 1)
    secrets = guide("s3.env") + guide("openssl rand") + store_token
    install = f'kubectl create namespace "$NS"\nstore_secret\n{secrets}apply'

    def cluster_id():
        return json.loads(app.sh("b status -o json"))["cluster_id"]

    app.sh(
        f"rm -f cluster.secret; bitacora secret new --file cluster.secret\n{generate}\n{install}"
    )
    app.wait_for_voters(3)
    app.wait("b token list | grep -c ^app")
    unchanged = (
        "k get statefulset bitacora -o jsonpath={.metadata.generation}; b token list -o json"
    )
    assert app.sh(unchanged) == app.sh(f"apply >/dev/null; {unchanged}")
    app.wait("b backup list s3://backups/prod -o json | grep -c '\"verified\":true'")
    generation = json.loads(app.sh("b backup list s3://backups/prod -o json").splitlines()[0])
    local.sh(f"on control {s3.CURL} -o full.backup {url}/backups/prod/{generation['file']}")
    saved = (local.directory / "full.backup").read_bytes()
    assert saved.startswith(ENCRYPTED)
    app.sh("b put app/colour blue")
    # Only the leader's last upload is likely to have this write.
    mistake = json.loads(app.sh("b put app/colour wrong -o json"))["index"]
    app.sh('kubectl delete namespace "$NS"')
    app.sh(install)
    app.wait_for_voters(3)
    address = app.sh("k get pod bitacora-2 -o jsonpath={.status.podIP}")
    read = "on control curl -sSfk --oauth2-bearer $(cat app.token)"
    read += f" https://{address}:5000/v1/kv/app/colour"
    assert app.sh(read) == "wrong"
    app.sh(f"b undo {mistake}")
    assert app.sh(read) == "blue"
    app.sh(guide("app-token") + 'k annotate pods -l "$NODES" token=rotated')
    app.wait(read)
    app.sh(guide("helm test"))

    def block_peers(action):
        for pod in ("bitacora-1", "bitacora-2"):
            rule = f"PREROUTING -s 10.244.{machine[-1]}.0/24 -p tcp --dport 5000 -j DROP"
            local.sh(f"on {app.machine(pod)} iptables -t raw {action} {rule}")

    before, machine = cluster_id(), app.machine("bitacora-0")
    block_peers("-I")
    try:
        app.sh("k delete pvc data-bitacora-0 --wait=false; k delete pod bitacora-0")
        app.wait("k logs bitacora-0 | grep -c 'all its members are present'")
    finally:
        block_peers("-D")
    app.wait_for_voters(3)
    assert cluster_id() == before

    restore_to(app, mistake)
    assert app.sh("b get app/colour").strip() == "wrong"
    with restored_from_a_file(app) as restored:
        assert restored.sh("b get app/colour").strip() == "wrong"
    assert (local.directory / "bitacora.backup").read_bytes().startswith(ENCRYPTED)
    app.sh('kubectl delete namespace "$NS" --wait=false')
    local.kill("s3")


def test_one_replica_grows_to_three(cluster):
    use_bitacora(cluster)
    small = Installation(cluster, "small")
    small.values |= {"replicaCount": 1, "service": {"port": 2379}}
    small.sh(f"rm -f cluster.secret\n{guide('bitacora secret new')}apply")
    small.wait_for_voters(1)
    small.sh(f"b put colour blue\n{guide('helm test')}")
    small.values["replicaCount"] = 3
    small.sh("apply")
    small.wait_for_voters(3)
    assert small.sh("POD=bitacora-2 b get colour").strip() == "blue"
    small.sh('kubectl delete namespace "$NS" --wait=false')


@pytest.mark.parametrize(
    "mistake",
    [{"image": IMAGE | {"tag": "wrong"}}, {"resources": {"requests": {"cpu": "1000"}}}],
    ids=["image", "cpu"],
)
def test_a_first_install_recovers_when_its_mistake_is_corrected(cluster, mistake):
    use_bitacora(cluster)
    installation = Installation(cluster, f"wrong-{next(iter(mistake))}")
    correct = installation.values
    installation.values = correct | mistake
    installation.sh(f"rm -f cluster.secret\n{guide('bitacora secret new')}apply")
    installation.wait("test $(k get pods --no-headers | grep -cE 'Pending|Image') = 3")
    installation.values = correct
    installation.sh("apply")
    installation.wait_for_voters(3)
    cluster.sh(f"kubectl delete namespace {installation.namespace} --wait=false")
