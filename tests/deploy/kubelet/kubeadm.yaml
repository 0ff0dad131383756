# control-plane.sh fills in the versions.
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
nodeRegistration:
  imagePullPolicy: Never
skipPhases: [preflight, addon]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: KUBERNETES_VERSION
controlPlaneEndpoint: 10.0.0.11:6443
imageRepository: images.invalid
etcd:
  local:
    imageTag: ETCD_VERSION
dns:
  disabled: true
proxy:
  disabled: true
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
# The kubelet only checks the kernel's settings, and changes none.
protectKernelDefaults: true
makeIPTablesUtilChains: false
oomScoreAdj: 0
# The outer machine's swap and free memory do not matter, and no image can be pulled again.
failSwapOn: false
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
evictionHard:
  memory.available: 0%
resolvConf: /dev/null
