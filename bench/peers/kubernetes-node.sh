#!/bin/sh
# kubernetes-node.sh SHARED NUMBER ADDRESS...: runs a node of a Kubernetes cluster with the default settings, in the current directory. ADDRESS are
# those of all nodes, and NUMBER counts them from 0. Node 0 also runs the control plane. SHARED has `kubeconfig`, `tokens.csv`, `accounts.key` and
# `images.tar`. Run it with confine-kubelet. Each program's log is in the current directory.
set -eu
shared=$1 number=$2
shift 2
plugins=$(dirname "$(command -v containerd)")/cni
[ -d "$plugins" ] || plugins=/usr/lib/cni

# start PROGRAM ARGUMENT...
start() { "$@" > "$1.log" 2>&1 & }

# Static routes stand in for a network add-on, which would need memory too.
echo 1 > /proc/sys/net/ipv4/ip_forward
index=0
for other; do
    if [ $index = "$number" ]; then address=$other; else ip route add "10.200.$index.0/24" via "$other"; fi
    index=$((index + 1))
done
mkdir cni
cat > cni/pods.conflist << END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
 "ipam": {"type": "host-local", "subnet": "10.200.$number.0/24"}}]}
END
cat > containerd.toml << END
version = 2
root = "$PWD/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:1"
cni = { bin_dir = "$plugins", conf_dir = "$PWD/cni" }
disable_apparmor = true
restrict_oom_score_adj = true
END
# The disk and the memory are the whole computer's, so they must not cause evictions.
cat > kubelet.yaml << END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
failSwapOn: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 1Mi}
END
kubeconfig=--kubeconfig=$shared/kubeconfig

start containerd --config containerd.toml
if [ "$number" = 0 ]; then
    start etcd --data-dir etcd
    start kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certificates --advertise-address "$address" \
        --token-auth-file "$shared/tokens.csv" --authorization-mode Node,RBAC --service-cluster-ip-range 10.96.0.0/16 \
        --service-account-issuer https://kubernetes.default.svc --service-account-key-file "$shared/accounts.key" \
        --service-account-signing-key-file "$shared/accounts.key"
fi
# The machine ends with the benchmark, which has a deadline.
until curl --silent --fail --insecure --noproxy '*' "https://$1:6443/readyz" > /dev/null; do sleep 1; done
if [ "$number" = 0 ]; then
    start kube-controller-manager "$kubeconfig" --use-service-account-credentials --root-ca-file certificates/apiserver.crt \
        --service-account-private-key-file "$shared/accounts.key"
    start kube-scheduler "$kubeconfig"
fi
ctr --namespace k8s.io images import "$shared/images.tar"
# The size of the connection tracking table is the whole computer's.
start kube-proxy "$kubeconfig" --proxy-mode nftables --conntrack-max-per-core 0
start kubelet "$kubeconfig" --config kubelet.yaml --root-dir "$PWD/kubelet" --node-ip "$address"
wait
