# shellcheck shell=bash
# What kubeadm's own commands do before a take-over, after it, and after the way back.
# shellcheck disable=SC2154 # control-plane.sh, lib.sh and machines.sh set the variables

etcd_manifest=/etc/kubernetes/manifests/etcd.yaml

kubeadm_configuration() {
    kubectl_at etcd0 -n kube-system get configmap kubeadm-config \
        -o 'jsonpath={.data.ClusterConfiguration}'
}

manifest_digests() {
    local node
    for node in "${nodes[@]}"; do as_root "$node" sha256sum "$etcd_manifest"; done
}

old_data_digest() { as_root etcd1 sh -c 'cat /var/lib/etcd/member.before-*/snap/db' | sha256sum; }

# usage: certificate_end NODE NAME
certificate_end() {
    date +%s -d "$(openssl x509 -noout -enddate -in "$work/$1/root$pki/$2.crt" | cut -d = -f 2)"
}

# etcd's certificates on the node $1 last as long as the API server's, and the port shows them.
certificates_have_followed() {
    local name shown
    for name in etcd/{server,peer,healthcheck-client} apiserver-etcd-client; do
        [[ $(certificate_end "$1" "$name") -ge $(certificate_end "$1" apiserver) ]] || return
    done
    shown=$(as_root "$1" openssl s_client -connect 127.0.0.1:2379 </dev/null \
        -cert "$pki/apiserver-etcd-client.crt" -key "$pki/apiserver-etcd-client.key")
    [[ $shown == *"$(as_root "$1" cat "$pki/etcd/server.crt")"* ]]
}

# usage: renews_certificates NODE COMMAND...
renews_certificates() {
    local before
    before=$(certificate_end "$1" apiserver)
    "${@:2}"
    [[ $(certificate_end "$1" apiserver) -gt $before ]] || die "kubeadm renewed nothing on $1"
    await certificates_have_followed "$1"
    await kubectl_at "$1" get --raw /readyz
}

# usage: upgrade_node NODE COMPONENT ARGUMENT...
# There is only one release here, so a patch makes kubeadm replace the component's pod.
upgrade_node() {
    mkdir -p "$work/$1/root/root/patches"
    echo 'metadata: {annotations: {upgraded: "yes"}}' >"$work/$1/root/root/patches/$2.yaml"
    expect "\"$2\" upgraded successfully" as_root "$1" kubeadm upgrade "${@:3}" \
        --patches /root/patches --ignore-preflight-errors SystemVerification,CreateJob \
        --ignore-preflight-errors CoreDNSUnsupportedPlugins,CoreDNSMigration
}

# $1 is the operator's command for the take-over.
kubeadm_refusals() {
    local node
    say "a copy of etcd's manifest is refused"
    original_manifests=$(manifest_digests)
    # The kubelet does not see this copy, because it might restart etcd for it.
    as_root etcd2 systemctl stop kubelet
    as_root etcd2 cp "$etcd_manifest"{,.bak}
    expect_failure "also start etcd from $etcd_manifest.bak" operator "$1"
    as_root etcd2 rm "$etcd_manifest.bak"
    as_root etcd2 systemctl start kubelet

    say "a failure after the pods have stopped brings them back"
    # A mount point cannot be renamed.
    as_root etcd1 mount --bind /var/lib/etcd/member{,}
    while_writing expect_failure 'cannot rename /var/lib/etcd/member' operator "$1"
    as_root etcd1 umount --lazy /var/lib/etcd/member
    for node in "${nodes[@]}"; do await kubectl_at "$node" get --raw /readyz; done
    [[ $(manifest_digests) == "$original_manifests" ]]
    expect '  local:' kubeadm_configuration
}

kubeadm_after_take_over() {
    local node
    expect '  external:' kubeadm_configuration
    old_data=$(old_data_digest)

    say "kubeadm certs renew, with the validity that the cluster's configuration asks for"
    kubectl_at etcd0 -n kube-system get configmap kubeadm-config -o json |
        sed 's/ncertificateValidityPeriod: 8760h/ncertificateValidityPeriod: 17520h/' |
        expect 17520h kubectl_at etcd0 replace --validate=false -f - -o json
    renews_certificates etcd2 expect 'Done renewing' as_root etcd2 kubeadm certs renew all

    say "kubeadm upgrade leaves etcd off, and its certificates are renewed"
    renews_certificates etcd1 upgrade_node etcd1 kube-apiserver apply --yes "$kubernetes_version"
    renews_certificates etcd2 upgrade_node etcd2 kube-apiserver node
    expect '  external:' kubeadm_configuration
    for node in "${nodes[@]}"; do
        as_root "$node" test ! -e "$etcd_manifest"
        expect_failure '' as_root "$node" pgrep --exact etcd
    done

    say "a new manifest starts no etcd, even while its ports are free"
    as_root etcd1 systemctl stop difato-etcd
    as_root etcd1 tee /root/kubeadm.yaml <"$work/etcd0/root/root/kubeadm.yaml" >/dev/null
    expect 'for local etcd' as_root etcd1 kubeadm init phase etcd local --config /root/kubeadm.yaml
    await as_root etcd1 sh -c 'grep "fatal.*not a directory" /var/log/pods/*_etcd-*/etcd/*'
    as_root etcd1 rm "$etcd_manifest"
    await as_root etcd1 systemctl start difato-etcd
    await kubectl_at etcd1 get --raw /readyz
}

kubeadm_after_hand_back() {
    say "kubeadm manages etcd again, and upgrades it on the restored data"
    [[ $(manifest_digests) == "$original_manifests" ]]
    expect "$etcd_version" kubeadm_configuration
    expect_failure disabled as_root etcd1 systemctl is-enabled difato-kubeadm-certificates.path
    upgrade_node etcd1 etcd node
    await kubectl_at etcd1 get --raw /readyz
    [[ $(old_data_digest) == "$old_data" ]] || die "etcd's old data has changed"
}
