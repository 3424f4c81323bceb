#!/usr/bin/env bash
# Runs the machines of a real Kubernetes cluster on this host, for tests/e2e/kube.py. Needs root.
#
# usage: machines.sh DIR control   starts the control plane, without a datastore and an API server
#        machines.sh DIR nodes     starts the machines with a kubelet that do not run
#        machines.sh DIR down      ends all machines
#
# Every machine (control, node1 to node3) has its own network, mounts, process ids and cgroups. The
# host gets no interface, route or firewall rule. Nothing is pulled: the images bitacora:dev (from
# $BITACORA), busybox, curl, coredns and pause are made from local files. Afterwards, DIR/bin has:
#
#   kubectl              for this cluster
#   on MACHINE COMMAND   runs a command there
#   power-off MACHINE    kills all its processes at once
#
# Limits: needs cgroup v1. Network policies are stored, but not enforced. Volumes are local
# directories, and each can be claimed once.
set -euo pipefail
umask 022

SELF=$(realpath "$0")
DIR=$(realpath -m "${1:?usage: machines.sh DIR control|nodes|down}")
ROOT=${ROOT:-$(realpath "$(dirname "$SELF")/../..")}
NODES=3
TOOLS=$ROOT/target/kube
KUBERNETES=1.34.3
CONDA=$ROOT/target/conda/kubernetes
CONTROL=10.77.0.1 # machine N is 10.77.0.1N, and its pods are 10.244.N.0/24
CONTROLLERS=(cpu cpuacct cpuset memory devices freezer blkio pids systemd)
export PATH=$DIR/bin:$CONDA/bin:$TOOLS/debian/usr/bin:$TOOLS/debian/usr/sbin:$PATH

fail() { echo "machines.sh: $*" >&2; exit 1; }

# await SECONDS WHAT COMMAND...
await() {
  local end=$((SECONDS + $1)) what=$2
  shift 2
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < end)) || fail "no $what; the logs are in $DIR/*/log"
    sleep 0.5
  done
}

# ---- On the host: programs, images and certificates ----

install_tools() {
  "$ROOT/.ci/needs" curl iptables ip openssl pgrep
  "$ROOT/.ci/conda" kubernetes kubernetes-{server,node,client}="$KUBERNETES" coredns >/dev/null
  [[ ! -e $TOOLS/done ]] || return 0
  mkdir -p "$TOOLS/deb"
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends libseccomp2 >/dev/null
  # Unpacked, because an installation would start containerd on the host.
  (cd "$TOOLS/deb" && apt-get download -qq -o APT::Sandbox::User=root containerd runc containernetworking-plugins busybox-static)
  for package in "$TOOLS"/deb/*.deb; do dpkg -x "$package" "$TOOLS/debian"; done
  touch "$TOOLS/done"
}

# put PROGRAM ROOT PATH: copies a program and its libraries into the root of an image.
put() {
  install -D "$1" "$2$3"
  for library in $(ldd "$1" 2>/dev/null | grep -o '/[^ ]*'); do install -D "$library" "$2$library"; done
}

# pack ROOT NAME CONFIG: makes ROOT.tar, in the format of `docker save`.
pack() {
  local parts=$1.parts
  mkdir -p "$parts"
  tar -C "$1" --numeric-owner --sort=name --mtime=@0 -cf "$parts/layer.tar" .
  printf '{"architecture":"%s","os":"linux","config":%s,"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
    "$(dpkg --print-architecture)" "$3" "$(sha256sum <"$parts/layer.tar" | cut -c-64)" >"$parts/config.json"
  printf '[{"Config":"config.json","RepoTags":["%s"],"Layers":["layer.tar"]}]' "$2" >"$parts/manifest.json"
  tar -C "$parts" -cf "$1.tar" manifest.json config.json layer.tar
  rm -r "$parts" "$1"
}

make_images() {
  local root busybox
  busybox=$(find "$TOOLS/debian" -type f -path '*/bin/busybox')

  root=$DIR/images/pause
  put "$busybox" "$root" /bin/busybox
  pack "$root" pause:local '{"User":"65535:65535","Entrypoint":["/bin/busybox","sleep","inf"]}'

  root=$DIR/images/busybox
  put "$busybox" "$root" /bin/busybox
  for applet in $("$busybox" --list | grep -vx busybox); do ln -s busybox "$root/bin/$applet"; done
  install -d -m 1777 "$root/tmp"
  cp -a "$root" "$DIR/images/curl"
  pack "$root" busybox:1.37 '{"Env":["PATH=/bin"],"Cmd":["sh"]}'

  root=$DIR/images/curl
  put "$(command -v curl)" "$root" /bin/curl
  pack "$root" curlimages/curl:8.11.0 '{"Env":["PATH=/bin"],"Cmd":["sh"]}'

  root=$DIR/images/coredns
  put "$CONDA/bin/coredns" "$root" /coredns
  pack "$root" coredns:local '{"Entrypoint":["/coredns"]}'

  # Like the last stage of the Dockerfile: no shell, the same user, variables and entry point.
  root=$DIR/images/bitacora
  put "$DIR/bin/bitacora" "$root" /usr/local/bin/bitacora
  install -d -o 65532 -g 65532 -m 0750 "$root/var/lib/bitacora" "$root/home/nonroot"
  install -d -m 1777 "$root/tmp"
  install -D -m 0644 <(echo 'nonroot:x:65532:65532::/home/nonroot:/sbin/nologin') "$root/etc/passwd"
  install -D -m 0644 {,"$root"}/etc/ssl/certs/ca-certificates.crt
  echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
  pack "$root" bitacora:dev '{"User":"65532:65532","WorkingDir":"/home/nonroot","Volumes":{"/var/lib/bitacora":{}},
    "Env":["PATH=/usr/local/bin:/usr/bin:/bin","BITACORA_LISTEN=0.0.0.0:5000","BITACORA_DATA_DIR=/var/lib/bitacora"],
    "Entrypoint":["/usr/local/bin/bitacora"],"Cmd":["serve"]}'
}

make_certificates() {
  local config=$DIR/pki/kubeadm.yaml
  cat >"$config" <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $CONTROL}
nodeRegistration: {name: control, criSocket: "unix:///run/containerd/containerd.sock"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v$KUBERNETES
controlPlaneEndpoint: $CONTROL:6443
certificatesDir: $DIR/pki
encryptionAlgorithm: ECDSA-P256
END
  for name in ca apiserver apiserver-kubelet-client; do kubeadm init phase certs "$name" --config "$config" >/dev/null; done
  openssl ecparam -genkey -name prime256v1 -noout -out "$DIR/pki/sa.key"
  user() { kubeadm kubeconfig user --config "$config" --client-name "$2" ${3:+--org "$3"} >"$DIR/pki/$1.conf"; }
  for name in controller-manager scheduler proxy; do user "$name" "system:kube-$name"; done
  for n in {1..3}; do user "node$n" "system:node:node$n" system:nodes; done
  user admin admin system:masters
}

make_commands() {
  script() { { printf '#!/usr/bin/env bash\nDIR=%q\n' "$DIR"; cat; } >"$DIR/bin/$1"; chmod +x "$DIR/bin/$1"; }
  # The start time tells a machine's first process from a later one with the same id.
  script pid-of <<'END'
read -r pid start 2>/dev/null <"$DIR/$1/pid" && [[ $(cut -d' ' -f22 "/proc/$pid/stat" 2>/dev/null) == "$start" ]] && echo "$pid"
END
  script on <<'END'
pid=$("$DIR/bin/pid-of" "$1") || { echo "$1 does not run" >&2; exit 1; }
exec nsenter -t "$pid" -a -W "$PWD" env -u http_proxy -u https_proxy -u HTTP_PROXY -u HTTPS_PROXY "${@:2}"
END
  script kubectl <<END
exec "\$DIR/bin/on" control $(printf %q "$CONDA/bin/kubectl") --kubeconfig "\$DIR/pki/admin.conf" --cache-dir "\$DIR/cache" "\$@"
END
  script power-off <<'END'
pid=$("$DIR/bin/pid-of" "$1") || exit 0
kill -KILL "$pid" # the kernel then kills all other processes of the machine
for _ in {1..300}; do "$DIR/bin/pid-of" "$1" >/dev/null || exit 0; sleep 0.1; done
exit 1
END
}

# ---- On the host: machines ----

# Makes the cgroups of a machine below those of this script, so that the limits of the caller still hold.
join_cgroups() {
  local name controller parent group
  name=kube-$(sha256sum <<<"$DIR" | cut -c-8)-$1
  for controller in "${CONTROLLERS[@]}"; do
    parent=/sys/fs/cgroup/$controller$(awk -F: -v c="$controller" '$2 ~ "(^|,|=)" c "(,|$)" {print $3}' /proc/self/cgroup)
    group=${parent%/}/$name
    mkdir -p "$group"
    echo "$group" >>"$DIR/cgroups"
    [[ $controller == cpuset ]] && for file in cpuset.cpus cpuset.mems; do cat "$parent/$file" >"$group/$file"; done
    echo "$BASHPID" >"$group/cgroup.procs"
  done
}

# power_on MACHINE: it waits for its network, then runs boot_control or boot_node.
power_on() {
  local home=$DIR/$1 parent pid
  mkdir -p "$home"/{log,lib}
  rm -f "$home/started" "$home/connected"
  (
    join_cgroups "$1"
    exec setsid env -i PATH="$PATH" ROOT="$ROOT" \
      unshare --net --mount --uts --ipc --cgroup --pid --fork --mount-proc bash "$DIR/boot.sh" "$DIR" boot "$1"
  ) >>"$home/log/boot.log" 2>&1 </dev/null &
  parent=$!
  await 30 "first process of $1" test -e "$home/started"
  pid=$(pgrep -P "$parent")
  echo "$pid $(cut -d' ' -f22 "/proc/$pid/stat")" >"$home/pid"
  if [[ $1 != control ]]; then
    nsenter -t "$(pid-of control)" -n sh -ec "ip link del $1 2>/dev/null || true
      ip link add $1 type veth peer name eth0 address 02:77:00:00:00:0${1#node} netns $pid; ip link set $1 master switch up"
  fi
  touch "$home/connected"
}

# ---- Inside a machine ----

boot() {
  HOME_DIR=$DIR/$1
  touch "$HOME_DIR/started"
  await 30 network test -e "$HOME_DIR/connected"
  hostname "$1"
  ip link set lo up
  mount -t tmpfs tmpfs /run
  mount --bind "$HOME_DIR/lib" /var/lib
  mount --bind "$HOME_DIR/log" /var/log

  # From here on, the machine sees only its own cgroups.
  local hierarchies controller
  hierarchies=$(</proc/self/cgroup)
  umount -R -l /sys
  mount -t sysfs -o ro sysfs /sys
  mount -t tmpfs tmpfs /sys/fs/cgroup
  for controller in "${CONTROLLERS[@]}"; do
    mkdir "/sys/fs/cgroup/$controller"
    mount -t cgroup -o "$(cut -d: -f2 <<<"$hierarchies" | grep -w "$controller")" cgroup "/sys/fs/cgroup/$controller"
  done

  # Only the sysctls of the network belong to the machine. The kubelet insists on some others, which
  # would change the host: it is shown plain files with the values that it wants.
  mount --bind /proc/sys /proc/sys
  mount --bind /proc/sys/net /proc/sys/net
  mount -o remount,bind,ro /proc/sys
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    echo "${setting#*=}" >"/run/${setting//\//.}"
    mount --bind "/run/${setting//\//.}" "/proc/sys/${setting%=*}"
  done

  if [[ $1 == control ]]; then boot_control; else boot_node "${1#node}"; fi
}

# keep NAME COMMAND...: starts it again whenever it ends, as systemd would.
keep() {
  while true; do
    "${@:2}" || echo "machines.sh: $1 ended with $?"
    sleep 2
  done >>"/var/log/$1.log" 2>&1 &
}

boot_control() {
  local pki=$DIR/pki n
  ip link add switch address 02:77:00:00:00:00 type bridge
  ip address add "$CONTROL/24" dev switch
  ip link set switch up
  for n in {1..3}; do ip route add "10.244.$n.0/24" via "10.77.0.1$n"; done
  ip route add default via 10.77.0.11 # to services
  keep controller-manager kube-controller-manager --kubeconfig "$pki/controller-manager.conf" --secure-port 0 \
    --use-service-account-credentials --service-account-private-key-file "$pki/sa.key" --root-ca-file "$pki/ca.crt" \
    --flex-volume-plugin-dir /var/lib/flex
  keep scheduler kube-scheduler --kubeconfig "$pki/scheduler.conf" --secure-port 0
  while true; do wait; done
}

boot_node() {
  local n
  ip address add "10.77.0.1$1/24" dev eth0
  ip link set eth0 up
  ip route add default via "$CONTROL"
  for n in {1..3}; do ((n == $1)) || ip route add "10.244.$n.0/24" via "10.77.0.1$n"; done
  echo 1 >/proc/sys/net/ipv4/ip_forward
  mount --make-rshared /
  mkdir -p /run/cni /var/lib/volumes/{standard-ReadWriteOnce,standard-ReadWriteOncePod,fast-ssd-ReadWriteOncePod}-{1..16}

  cat >/run/cni/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": {
  "type": "host-local", "dataDir": "/run/addresses", "subnet": "10.244.$1.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
  cat >/run/containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "pause:local"
  disable_apparmor = true
  # Root may lack CAP_SYS_RESOURCE, and pods should not outrank the host's processes anyway.
  restrict_oom_score_adj = true
  cni = {bin_dir = "$TOOLS/debian/usr/lib/cni", conf_dir = "/run/cni"}
END
  cat >/run/kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: $DIR/pki/ca.crt}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
resolvConf: /dev/null
volumePluginDir: /var/lib/flex
protectKernelDefaults: true
failSwapOn: false
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
# The disk is the host's, and a deleted image could not be pulled again.
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi}
END
  keep containerd containerd --config /run/containerd.toml
  await 60 containerd ctr version
  for image in "$DIR"/images/*.tar; do ctr -n k8s.io images import "$image"; done
  keep kubelet kubelet --config /run/kubelet.yaml --kubeconfig "$DIR/pki/node$1.conf" --node-ip "10.77.0.1$1" \
    --node-labels "topology.kubernetes.io/zone=zone$1"
  # The size of the table of connections is the host's.
  keep proxy kube-proxy --kubeconfig "$DIR/pki/proxy.conf" --cluster-cidr 10.244.0.0/16 --conntrack-max-per-core 0 --oom-score-adj 0
  while true; do wait; done
}

# ---- In the cluster ----

volumes() {
  local class kind n i
  for class in standard fast-ssd; do
    cat <<END
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: $class
  annotations: {storageclass.kubernetes.io/is-default-class: "$([[ $class == standard ]] && echo true || echo false)"}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
  done
  for kind in standard-ReadWriteOnce standard-ReadWriteOncePod fast-ssd-ReadWriteOncePod; do
    for n in $(seq "$NODES"); do
      for i in {1..16}; do
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: node$n-${kind,,}-$i}
spec:
  storageClassName: ${kind%-*}
  accessModes: [${kind##*-}]
  capacity: {storage: 50Gi}
  local: {path: /var/lib/volumes/$kind-$i}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node$n]}]}]}}
END
      done
    done
  done
}

dns() {
  cat <<'END'
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: coredns, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: coredns}
rules:
  - {apiGroups: ["", discovery.k8s.io], resources: [endpoints, endpointslices, services, pods, namespaces], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: coredns}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: coredns}
subjects: [{kind: ServiceAccount, name: coredns, namespace: kube-system}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: coredns, namespace: kube-system}
data:
  # Many clusters keep answers for 30 s, so a pod's name may still lead to its old address.
  Corefile: |
    cluster.local:53 {
        errors
        ready
        kubernetes cluster.local {
            pods insecure
            ttl 30
        }
        cache 30
    }
    # Stands for the resolver outside of the cluster, which knows no name.
    .:53 {
        template ANY ANY {
            rcode NXDOMAIN
        }
    }
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: coredns, namespace: kube-system}
spec:
  selector: {matchLabels: {k8s-app: kube-dns}}
  template:
    metadata: {labels: {k8s-app: kube-dns}}
    spec:
      serviceAccountName: coredns
      dnsPolicy: Default
      tolerations: [{operator: Exists, effect: NoExecute}]
      containers:
        - name: coredns
          image: coredns:local
          args: [-conf, /etc/coredns/Corefile]
          readinessProbe: {httpGet: {path: /ready, port: 8181}, periodSeconds: 3}
          volumeMounts: [{name: config, mountPath: /etc/coredns}]
      volumes: [{name: config, configMap: {name: coredns}}]
---
apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec:
  clusterIP: 10.96.0.10
  selector: {k8s-app: kube-dns}
  ports: [{name: udp, port: 53, protocol: UDP}, {name: tcp, port: 53}]
END
}

start_control() {
  ((EUID == 0)) || fail "needs root"
  [[ -d /sys/fs/cgroup/memory ]] || fail "needs cgroup v1"
  [[ $DIR/ != /@(run|var/lib|var/log)/* && $ROOT/ != /@(run|var/lib|var/log)/* ]] || fail "the machines cannot see $DIR"
  install_tools
  install -D "${BITACORA:?set it to the binary}" "$DIR/bin/bitacora"
  install -d -m 0700 "$DIR/pki"
  cp "$SELF" "$DIR/boot.sh"
  make_commands
  make_images
  make_certificates
  power_on control
  await 30 "network of the control plane" on control ip route get 10.96.0.1
}

start_nodes() {
  local n
  for n in $(seq "$NODES"); do pid-of "node$n" >/dev/null || power_on "node$n"; done
  if [[ ! -e $DIR/installed ]]; then
    { volumes; dns; } | kubectl apply --server-side -f - >/dev/null
    touch "$DIR/installed"
  fi
  for n in $(seq "$NODES"); do await 180 "node$n" kubectl wait --for=condition=Ready "node/node$n"; done
  await 180 DNS kubectl -n kube-system wait --for=jsonpath='{.status.numberReady}'="$NODES" daemonset/coredns
}

stop_all() {
  local machine group
  [[ -e $DIR/cgroups ]] || return 0
  for machine in $(seq -f node%g "$NODES") control; do power-off "$machine"; done
  sort -u "$DIR/cgroups" | while read -r group; do
    [[ ! -d $group ]] || await 30 "end of $group" find "$group" -depth -type d -delete
  done
}

case ${2:-} in
  control) start_control ;;
  nodes) start_nodes ;;
  down) stop_all ;;
  boot) boot "$3" ;;
  *) fail "usage: machines.sh DIR control|nodes|down" ;;
esac
