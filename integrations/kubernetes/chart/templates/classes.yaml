apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: {{ .Values.driverName }}
spec:
  # The detach is what fences a node that has died.
  attachRequired: true
  # The default ignores fsGroup for a volume that names no file system.
  fsGroupPolicy: File
  storageCapacity: true
{{- range .Values.storageClasses }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ .name }}
  annotations:
    storageclass.kubernetes.io/is-default-class: {{ .isDefault | default false | quote }}
    {{ $.Values.driverName }}/failover: {{ ternary .failover true (hasKey . "failover") | quote }}
provisioner: {{ $.Values.driverName }}
allowVolumeExpansion: true
reclaimPolicy: {{ .reclaimPolicy | default "Delete" }}
mountOptions: {{ .mountOptions | default list | toJson }}
volumeBindingMode: {{ .volumeBindingMode | default "Immediate" }}
{{ include "shoal.parameters" . }}
{{- end }}
{{- range .Values.attributeClasses }}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata:
  name: {{ .name }}
driverName: {{ $.Values.driverName }}
{{ include "shoal.parameters" . }}
{{- end }}
{{- if .Values.snapshots.enabled }}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: {{ .Release.Name }}
driver: {{ .Values.driverName }}
deletionPolicy: Delete
{{- if .Values.snapshots.groups }}
---
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshotClass
metadata:
  name: {{ .Release.Name }}
driver: {{ .Values.driverName }}
deletionPolicy: Delete
{{- end }}
{{- end }}
