{{- $name := printf "%s-controller" .Release.Name }}
{{- /* The owner of the capacity objects is two levels above the pod: this deployment. */}}
{{- $capacity := list "--enable-capacity" "--capacity-for-immediate-binding" "--capacity-ownerref-level=2" }}
{{- $provisioner := concat (list "--extra-create-metadata" "--immediate-topology=false") $capacity }}
{{- $sidecars := dict "provisioner" $provisioner "attacher" list "resizer" (list "--handle-volume-inuse-error=false") }}
{{- if .Values.snapshots.enabled }}
{{- $gate := printf "--feature-gates=CSIVolumeGroupSnapshot=%t" .Values.snapshots.groups }}
{{- $_ := set $sidecars "snapshotter" (list "--extra-create-metadata" $gate) }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
spec:
  replicas: {{ .Values.controller.replicas }}
  # In the host's network, a new pod may need the ports of an old one.
  strategy:
    rollingUpdate: { maxSurge: 0, maxUnavailable: 1 }
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }} }
  template:
    metadata:
      labels: { app.kubernetes.io/name: {{ $name }} }
      {{- include "shoal.scraped" .Values.controller | nindent 6 }}
    spec:
      serviceAccountName: {{ $name }}
      priorityClassName: system-cluster-critical
      hostNetwork: {{ .Values.controller.hostNetwork }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.controller.nodeSelector }}
      tolerations: {{ toJson .Values.controller.tolerations }}
      # The controller that fences a dead node must not have died with it.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: {{ $name }} }
      securityContext: { runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532 }
      containers:
        - name: driver
          {{- include "shoal.image" . | nindent 10 }}
          {{- include "shoal.unprivileged" . | nindent 10 }}
          {{- include "shoal.driverMonitored" .Values.controller | nindent 10 }}
          args:
            - --service=controller
            - --endpoint=/csi/csi.sock
            - --driver-name={{ .Values.driverName }}
            - --prefix={{ .Values.prefix }}
            - --server={{ join "," .Values.controller.servers | required "set controller.servers to the addresses of some peers" }}
            - --token-file=/etc/shoal/token
            - --ca-file=/etc/shoal/ca.pem
            - --watch-kubernetes
            - --failover-percent={{ .Values.failover.maxFailedPercent }}
            - --http-host=$(POD_IP)
            - --http-port={{ .Values.controller.httpPort }}
          resources: {{ toJson .Values.controller.resources }}
          volumeMounts:
            - { name: socket, mountPath: /csi }
            - { name: credentials, mountPath: /etc/shoal, readOnly: true }
        {{- $port := .Values.controller.httpPort }}
        {{- range $sidecar, $args := $sidecars }}
        {{- $port = add1 $port }}
        {{- $http := printf "--http-endpoint=[$(POD_IP)]:%d" $port }}
        - name: {{ $sidecar }}
          image: {{ get $.Values.sidecars $sidecar }}
          {{- include "shoal.unprivileged" . | nindent 10 }}
          {{- include "shoal.monitored" (dict "name" $sidecar "port" $port "liveness" "/healthz/leader-election") | nindent 10 }}
          # A snapshot or a fence can take 30 s.
          args: {{ concat (list "--csi-address=/csi/csi.sock" "--leader-election" "--timeout=60s" $http) $args | toJson }}
          volumeMounts:
            - { name: socket, mountPath: /csi }
        {{- end }}
      volumes:
        - { name: socket, emptyDir: {} }
        - { name: credentials, secret: { secretName: {{ .Values.controller.secretName }} } }
