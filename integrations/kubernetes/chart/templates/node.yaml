{{- $name := printf "%s-node" .Release.Name }}
{{- $kubeletDir := .Values.node.kubeletDir }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: {{ $name }} }
  template:
    metadata:
      labels: { app.kubernetes.io/name: {{ $name }} }
      {{- include "shoal.scraped" .Values.node | nindent 6 }}
    spec:
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      # It must not wait for the pod network.
      hostNetwork: true
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.node.nodeSelector }}
      tolerations: {{ toJson .Values.node.tolerations }}
      containers:
        - name: driver
          {{- include "shoal.image" . | nindent 10 }}
          {{- include "shoal.driverMonitored" .Values.node | nindent 10 }}
          securityContext: { privileged: true }
          args:
            - --service=node
            - --endpoint={{ $kubeletDir }}/plugins/{{ .Values.driverName }}/csi.sock
            - --kubelet-dir={{ $kubeletDir }}
            - --driver-name={{ .Values.driverName }}
            - --server=unix:/daemon/shoal.sock
            - --prefix={{ .Values.prefix }}
            - --http-host=$(POD_IP)
            - --http-port={{ .Values.node.httpPort }}
          resources: {{ toJson .Values.node.resources }}
          volumeMounts:
            - { name: kubelet, mountPath: {{ $kubeletDir }}, mountPropagation: Bidirectional }
            - { name: devices, mountPath: /dev }
            - { name: daemon, mountPath: /daemon, readOnly: true }
            - { name: locks, mountPath: /run/shoal }
      volumes:
        - { name: kubelet, hostPath: { path: {{ $kubeletDir }}, type: Directory } }
        - { name: devices, hostPath: { path: /dev, type: Directory } }
        - { name: daemon, hostPath: { path: {{ .Values.node.runDir }}, type: Directory } }
        # The driver shares its locks with `shoal mount` on the host.
        - { name: locks, hostPath: { path: /run/shoal, type: DirectoryOrCreate } }
