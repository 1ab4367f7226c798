# The image that integrations/kubernetes/build-image builds. Push it to your own registry.
image:
  repository: localhost/shoal-csi
  # By default the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

driverName: csi.shoal
# The start of the names of the volumes. It must be that of the token, and must never change.
prefix: k8s-

controller:
  # The addresses of several peers, as https://HOST:8440. Required.
  servers: []
  # A secret in the release's namespace, with the keys `token` and `ca.pem`.
  secretName: shoal-api
  # With only one, no pod fails over when the controller's own node fails.
  replicas: 2
  # The port of the probes and the metrics. The sidecars use the next four.
  httpPort: 8451
  hostNetwork: false
  nodeSelector: {}
  tolerations: []
  resources:
    requests: { cpu: 10m, memory: 128Mi }

node:
  kubeletDir: /var/lib/kubelet
  # The directory of the daemon's socket on each host.
  runDir: /var/lib/shoal/run
  # The port of the probes and the metrics, on the address of each node.
  httpPort: 8450
  # Restrict this to the nodes that are Shoal peers.
  nodeSelector: {}
  tolerations:
    - operator: Exists
  resources:
    requests: { cpu: 10m, memory: 128Mi }

failover:
  # No pod moves while a greater share of the nodes has failed. 0 switches the failover off, and withdraws
  # the controller's permission to delete pods.
  maxFailedPercent: 50

# These need the CRDs and the snapshot controller of kubernetes-csi/external-snapshotter.
snapshots:
  enabled: false
  groups: false

sidecars:
  provisioner: registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
  attacher: registry.k8s.io/sig-storage/csi-attacher:v4.12.0
  resizer: registry.k8s.io/sig-storage/csi-resizer:v2.2.0
  snapshotter: registry.k8s.io/sig-storage/csi-snapshotter:v8.6.0

storageClasses:
  - name: shoal
    isDefault: false
    reclaimPolicy: Delete
    # With WaitForFirstConsumer, a pod waits until there is capacity. Kubernetes refuses to change it later.
    volumeBindingMode: Immediate
    # Whether pods with such volumes leave a lost node. A change applies to existing volumes too.
    failover: true
    parameters:
      policy: default
      csi.storage.k8s.io/fstype: ext4
      # encrypt: true
      # thick: true
      # compress: true
      # iopsMax: 5000
      # bandwidthMax: 200MiB

# I/O limits that a claim selects with volumeAttributesClassName, also while it is in use.
attributeClasses: []
  # - name: slow
  #   parameters: { iopsMax: 500, bandwidthMax: 20MiB }
