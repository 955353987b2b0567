#!/bin/sh
# kubelet.sh PACKAGES DIR IMAGES: runs a cluster of one node, `a`, with the programs in PACKAGES and the images in the archive IMAGES. Its data, logs
# and `kubeconfig` are in DIR. It needs namespaces of its own for mounts, processes and the network, with an address on eth0.
set -eu
packages=$1 dir=$2 images=$3
mkdir -p "$dir"
cd "$dir"
exec >> log 2>&1
PATH=$packages/root/usr/bin:$packages/root/usr/sbin:$packages/kubernetes/bin:$PATH

[ $# = 4 ] || exec "${0%/*}/confine-kubelet" pontoon-record-kubelet sh "$0" "$@" confined

address=$(ip -o -4 address show eth0 | awk '{ sub("/.*", "", $4); print $4 }')
mkdir -p cni
cat > cni/pods.conflist << END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
 "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}
END
# The last three settings are the defaults of containerd 2, and what a machine without CAP_SYS_RESOURCE needs.
cat > containerd.toml << END
version = 2
root = "$dir/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:1"
cni = { bin_dir = "$packages/root/usr/lib/cni", conf_dir = "$dir/cni" }
disable_apparmor = true
enable_unprivileged_ports = true
enable_unprivileged_icmp = true
restrict_oom_score_adj = true
END
cat > kubelet.yaml << END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
failSwapOn: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 1Mi}
END
token=$(openssl rand -hex 16)
echo "$token,admin,admin,system:masters" > tokens.csv
openssl genrsa -out accounts.key 2048
cat > kubeconfig << END
{"apiVersion": "v1", "kind": "Config", "current-context": "a", "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
 "clusters": [{"name": "a", "cluster": {"server": "https://$address:6443", "insecure-skip-tls-verify": true}}],
 "users": [{"name": "a", "user": {"token": "$token"}}]}
END

containerd --config containerd.toml > containerd.log 2>&1 &
etcd --data-dir etcd > etcd.log 2>&1 &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certificates --token-auth-file tokens.csv --advertise-address "$address" \
    --service-cluster-ip-range 10.96.0.0/16 --allow-privileged --kubelet-preferred-address-types InternalIP \
    --service-account-issuer https://kubernetes.default.svc --service-account-key-file accounts.key \
    --service-account-signing-key-file accounts.key > apiserver.log 2>&1 &
# The machine ends with the test, which has a deadline.
until kubectl --kubeconfig kubeconfig --cache-dir cache get --raw /readyz; do sleep 1; done
kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --root-ca-file certificates/apiserver.crt \
    --controllers serviceaccount,root-ca-cert-publisher,persistentvolume-binder > controllers.log 2>&1 &
ctr --namespace k8s.io images import "$images"
exec kubelet --config kubelet.yaml --kubeconfig kubeconfig --root-dir "$dir/kubelet" --hostname-override a --node-ip "$address"
