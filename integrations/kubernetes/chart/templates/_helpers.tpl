{{- define "shoal.image" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{- define "shoal.unprivileged" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "shoal.parameters" -}}
parameters:
  {{- range $key, $value := .parameters }}
  {{- /* Helm reads numbers as floats, and would print a million as 1e+06. */}}
  {{ $key }}: {{ ternary (int64 $value) $value (kindIs "float64" $value) | quote }}
  {{- end }}
{{- end }}

{{- /* The port and the probes of a container. Liveness never depends on the Shoal cluster. */}}
{{- define "shoal.monitored" -}}
env:
  - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
  - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
  - { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
ports:
  - { name: {{ .name }}, containerPort: {{ .port }} }
livenessProbe:
  httpGet: { path: {{ .liveness }}, port: {{ .port }} }
  initialDelaySeconds: 30
  timeoutSeconds: 10
  periodSeconds: 20
{{- if .readiness }}
readinessProbe:
  httpGet: { path: {{ .readiness }}, port: {{ .port }} }
  timeoutSeconds: 5
  periodSeconds: 5
{{- end }}
{{- end }}

{{- define "shoal.driverMonitored" -}}
{{ include "shoal.monitored" (dict "name" "metrics" "port" .httpPort "liveness" "/healthz" "readiness" "/readyz") }}
{{- end }}

{{- define "shoal.scraped" -}}
annotations: { prometheus.io/scrape: "true", prometheus.io/port: {{ quote .httpPort }} }
{{- end }}
