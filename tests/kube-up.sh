#!/bin/bash
# A Kubernetes cluster of one node, from packages, without an image registry or a Docker engine.
#
#   kube-up.sh start DIR PROGRAMS     PROGRAMS is the directory with tidemarkd and tidemark; they become the chart's image
#   kube-up.sh run DIR kubectl ...    runs a command on the node, in the current directory
#   kube-up.sh stop DIR               ends everything; only DIR remains, with the logs
#
# Needs root, cgroup v1, and on PATH the programs that `.ci/long kubernetes` installs.
#
# The cluster has its own network, mount, process and cgroup namespaces, and no route out. Each start makes a new cluster.
set -euo pipefail

usage() { sed -n '4,6s/^# *//p' "$0" >&2; exit 2; }
[ $# -ge 2 ] || usage
action=$1 dir=$(realpath -m "$2") self=$(realpath "$0")
shift 2
state=$dir/state node=10.244.0.1

fail() { echo "kube-up.sh: $*" >&2; exit 1; }

await() {
  local what=$1
  shift
  for _ in $(seq 180); do "$@" >/dev/null 2>&1 && return; sleep 0.5; done
  fail "gave up waiting for $what: see $dir/logs"
}

# The first process of the namespaces, if it still runs. All others end with it.
first_process() {
  local pid
  pid=$(cat "$state/pid" 2>/dev/null) && grep -qzxF "$dir" "/proc/$pid/cmdline" 2>/dev/null && echo "$pid"
}

# One layer serves as both images. It has the two programs, a shell, a few tools, and the settings of deploy/Dockerfile.
make_images() {
  local root=$state/image/root program library layer version
  mkdir -p "$root"/{usr/local/bin,bin,etc,tmp}
  install -d -o 10001 -g 10001 -m 0750 "$root/var/lib/tidemark"
  install "$1/tidemarkd" "$1/tidemark" "$root/usr/local/bin"
  for program in sh bash sleep cat ls sed grep getent env sha256sum; do install "$(type -P "$program")" "$root/bin"; done
  for library in $(ldd "$root"/bin/* "$root"/usr/local/bin/* | grep -oP '\s\K/\S+' | sort -u); do install -D "$library" "$root$library"; done
  echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
  tar -C "$root" -cf "$state/image/layer.tar" .
  layer=$(sha256sum <"$state/image/layer.tar" | cut -d' ' -f1)
  describe() { echo '{"architecture":"amd64","os":"linux","rootfs":{"type":"layers","diff_ids":["sha256:'"$layer"'"]},"config":'"$1"'}'; }
  describe '{"User":"65535:65535","Entrypoint":["/bin/sleep","infinity"]}' >"$state/image/pause.json"
  describe '{"User":"10001:10001","Entrypoint":["tidemarkd"],"Env":["PATH=/usr/local/bin:/bin","TIDEMARK_LISTEN=0.0.0.0:9092",
    "TIDEMARK_HTTP_LISTEN=0.0.0.0:9644","TIDEMARK_DATA_DIR=/var/lib/tidemark/data"]}' >"$state/image/tidemark.json"
  version=$(sed -n 's/^appVersion: //p' "${self%/*}/../deploy/helm/tidemark/Chart.yaml")
  # The chart of an earlier release, from which a test upgrades, asks for 0.1.0.
  echo '[{"Config":"pause.json","RepoTags":["localhost/pause:1"],"Layers":["layer.tar"]},
    {"Config":"tidemark.json","RepoTags":["tidemark:'"$version"'","tidemark:0.1.0"],"Layers":["layer.tar"]}]' >"$state/image/manifest.json"
  tar -C "$state/image" -cf "$state/images.tar" manifest.json pause.json tidemark.json layer.tar
  rm -r "$state/image"
}

# One self-signed certificate is the authority, each server and the administrator.
make_settings() {
  openssl req -x509 -newkey rsa:2048 -nodes -days 30 -subj /O=system:masters/CN=admin -keyout "$state/key" -out "$state/crt" \
    -addext "subjectAltName=IP:127.0.0.1,IP:$node,IP:10.96.0.1" 2>/dev/null
  cat >"$state/kubeconfig" <<END
apiVersion: v1
kind: Config
clusters: [{name: local, cluster: {server: "https://$node:6443", certificate-authority: "$state/crt"}}]
users: [{name: admin, user: {client-certificate: "$state/crt", client-key: "$state/key"}}]
contexts: [{name: local, context: {cluster: local, user: admin}}]
current-context: local
END
  # Without CAP_SYS_RESOURCE no process may lower its oom_score_adj or raise its limits, so none asks for that.
  cat >"$state/containerd.toml" <<END
version = 2
root = "$state/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$state/cni"}
END
  mkdir "$state/cni"
  cat >"$state/cni/pods.conflist" <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods", "isDefaultGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "gateway": "$node"}}]}
END
  cat >"$state/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
authentication: {x509: {clientCAFile: "$state/crt"}}
cgroupDriver: cgroupfs
clusterDNS: [$node]
clusterDomain: cluster.local
resolvConf: ""
protectKernelDefaults: true
failSwapOn: false
oomScoreAdj: 0
maxOpenFiles: $(ulimit -Hn)
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi}
END
  # Names are cached for 30 seconds, as in most clusters. Nothing is forwarded.
  cat >"$state/Corefile" <<END
.:53 {
  bind $node
  errors
  kubernetes cluster.local in-addr.arpa {
    kubeconfig $state/kubeconfig local
    ttl 30
  }
  cache 30
}
END
}

make_volumes() {
  cat <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
  # The capacity is only a label, and a volume is not used again after its claim is deleted.
  for number in $(seq 40); do
    mkdir -p "$state/volumes/$number"
    cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: local-$number}
spec:
  storageClassName: local
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: "$state/volumes/$number"}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: In, values: [linux]}]}]}}
END
  done
}

# Below the caller's own cgroup in each hierarchy, so that the caller's limits hold for the cluster.
enter_cgroups() {
  local controllers path parent own
  while IFS=: read -r _ controllers path; do
    controllers=${controllers#name=}
    parent=/sys/fs/cgroup/${controllers:-unified}${path%/}
    [ -d "$parent" ] || continue
    own=$parent/kube-up-$$
    mkdir "$own"
    echo "$own" >>"$state/cgroups"
    if [ "$controllers" = cpuset ]; then cat "$parent/cpuset.cpus" >"$own/cpuset.cpus"; cat "$parent/cpuset.mems" >"$own/cpuset.mems"; fi
    echo "$BASHPID" >"$own/cgroup.procs"
  done <<<"$(cat /proc/self/cgroup)"
}

isolate() {
  local controllers target setting
  mount -t sysfs -o ro sysfs /sys
  mount -t tmpfs tmpfs /sys/fs/cgroup
  while IFS=: read -r _ controllers _; do
    target=/sys/fs/cgroup/${controllers#name=}
    case $controllers in
      '') ;;
      name=*) mkdir "$target"; mount -t cgroup -o "none,$controllers" cgroup "$target" ;;
      *) mkdir "$target"; mount -t cgroup -o "$controllers" cgroup "$target" ;;
    esac
  done </proc/self/cgroup
  # The kubelet would change these settings for the whole machine. It is shown copies, and all but the network's are read-only.
  mount --bind /proc/sys /proc/sys
  mount --bind /proc/sys/net /proc/sys/net
  mount -o remount,bind,ro /proc/sys
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    target=$(mktemp -p "$state" setting.XXXX)
    echo "${setting#*=}" >"$target"
    mount --bind "$target" "/proc/sys/${setting%=*}"
  done
  for target in /run /var/lib /var/log; do mount -t tmpfs tmpfs "$target"; done
  mount --make-rshared /
  hostname node
  ip link set lo up
  ip link add pods address 02:00:00:00:00:01 type bridge
  ip address add "$node/24" dev pods
  ip link set pods up
  ip route add 10.96.0.0/16 dev pods
  sysctl -qw net.ipv4.ip_forward=1 net.bridge.bridge-nf-call-iptables=1
}

serve() {
  local client=--kubeconfig=$state/kubeconfig
  export KUBECONFIG=$state/kubeconfig KUBECACHEDIR=$state/cache
  daemon() { "$@" >"$dir/logs/$1.log" 2>&1 & }
  daemon containerd --config "$state/containerd.toml"
  daemon etcd --data-dir /var/lib/etcd
  daemon kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=$node --service-cluster-ip-range=10.96.0.0/16 \
    --tls-cert-file="$state/crt" --tls-private-key-file="$state/key" --client-ca-file="$state/crt" --authorization-mode=RBAC \
    --kubelet-client-certificate="$state/crt" --kubelet-client-key="$state/key" --kubelet-preferred-address-types=InternalIP \
    --service-account-key-file="$state/crt" --service-account-signing-key-file="$state/key" --service-account-issuer=https://$node:6443
  await containerd ctr --connect-timeout 1s version
  ctr --namespace k8s.io images import "$state/images.tar"
  await 'the API server' kubectl get --raw /readyz
  daemon kube-controller-manager "$client" --leader-elect=false --secure-port=0 --root-ca-file="$state/crt" \
    --service-account-private-key-file="$state/key" --flex-volume-plugin-dir="$state/plugins"
  daemon kube-scheduler "$client" --leader-elect=false --secure-port=0
  daemon kubelet "$client" --config="$state/kubelet.yaml" --node-ip=$node --volume-plugin-dir="$state/plugins"
  # Zeros leave the machine's connection tracking as it is.
  daemon kube-proxy "$client" --cluster-cidr=10.244.0.0/24 --oom-score-adj=0 --conntrack-max-per-core=0 \
    --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0
  daemon coredns -conf "$state/Corefile"
  make_volumes | kubectl apply -f -
  await 'the node' kubectl wait --for=condition=Ready node/node --timeout=1s
  await 'the service account' kubectl get serviceaccount default
  touch "$state/ready"
  wait
}

stop() {
  local pid own
  if pid=$(first_process); then
    kill -KILL "$pid"
    await 'the end of the cluster' test ! -e "/proc/$pid"
  fi
  if [ -f "$state/cgroups" ]; then
    while read -r own; do
      [ ! -d "$own" ] || await "the removal of $own" find "$own" -depth -type d -delete
    done <"$state/cgroups"
    rm -rf "$state"
  fi
}

case $action in
  start)
    [ $# = 1 ] || usage
    [ -d /sys/fs/cgroup/memory ] || fail "this machine has no cgroup v1"
    for program in containerd ctr runc etcd iptables conntrack coredns kubectl kubelet kube-{apiserver,controller-manager,scheduler,proxy}; do
      type -P "$program" >/dev/null || fail "$program is not on PATH: run .ci/long kubernetes to install it"
    done
    ! first_process >/dev/null || fail "a cluster runs in $dir"
    stop
    mkdir -p "$dir/logs"
    mkdir -m 0711 "$state"
    touch "$state/cgroups"
    trap stop EXIT
    make_images "$1"
    make_settings
    echo "$PATH" >"$state/path"
    (
      enter_cgroups
      exec env -i PATH="$PATH" setsid unshare --net --mount --pid --uts --ipc --cgroup --fork --mount-proc "$self" inside "$dir"
    ) </dev/null >"$dir/logs/start.log" 2>&1 &
    await 'the namespaces' test -e "$state/entered"
    pgrep --parent $! >"$state/pid"
    until [ -e "$state/ready" ]; do first_process >/dev/null || fail "the start failed: see $dir/logs"; sleep 0.5; done
    trap - EXIT
    echo "ready: $0 run $dir kubectl get nodes"
    ;;
  inside)
    [ $$ = 1 ] || usage
    touch "$state/entered"
    isolate
    serve
    ;;
  run)
    pid=$(first_process) || fail "no cluster runs in $dir"
    exec nsenter --target "$pid" --net --mount --pid --uts --ipc env --chdir="$PWD" PATH="$(cat "$state/path")" \
      KUBECONFIG="$state/kubeconfig" KUBECACHEDIR="$state/cache" "$@"
    ;;
  stop) stop ;;
  *) usage ;;
esac
