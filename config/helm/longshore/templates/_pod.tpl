{{/* The pod spec of the node and of the maintenance Job. Takes (list ROOT IS_JOB). */}}
{{- define "longshore.pod" -}}
{{- $root := first . }}{{ $isJob := last . }}{{ $v := $root.Values -}}
{{- $secrets := include "longshore.secretFiles" $root | fromYaml -}}
{{- $hasPodFiles := and (include "longshore.hasPodFiles" $root) (not $isJob) -}}
{{- $hasRecord := and (include "longshore.record" $root) (not $isJob) }}{{ $hasSettings := and $v.settings (not $isJob) -}}
serviceAccountName: {{ include "longshore.serviceAccount" $root | quote }}
automountServiceAccountToken: false
{{- /* Services would otherwise add variables such as LONGSHORE_PEER_PORT to the node's configuration. */}}
enableServiceLinks: false
restartPolicy: {{ $isJob | ternary "Never" "Always" }}
terminationGracePeriodSeconds: {{ int $v.terminationGracePeriodSeconds }}
securityContext: {{- toYaml $v.podSecurityContext | nindent 2 }}
{{- range $field, $value := pick $v "imagePullSecrets" "priorityClassName" "nodeSelector" "tolerations" "topologySpreadConstraints" "affinity" }}
{{- if $value }}
{{ toYaml (dict $field $value) }}
{{- end }}
{{- end }}
{{- if and $hasPodFiles (not $v.topologySpreadConstraints) }}
{{- /* DoNotSchedule would leave every pod pending on machines without a zone label. */}}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "longshore.selector" $root | nindent 8 }}
{{- end }}
{{- if not $v.affinity }}
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: longshore
{{- end }}
{{- with $v.initContainers }}
initContainers:
  {{- range . }}
  {{- if hasKey . "securityContext" }}
  - {{ toJson . }}
  {{- else }}
  - {{ set (deepCopy .) "securityContext" $v.securityContext | toJson }}
  {{- end }}
  {{- end }}
{{- end }}
containers:
  - name: longshore
    image: {{ include "longshore.image" $root | quote }}
    imagePullPolicy: {{ $v.image.pullPolicy }}
    command: [/usr/bin/longshore-node]
    {{- with concat ($isJob | ternary $v.maintenance.args list) ($v.extraArgs | default list) }}
    args: {{ toJson . }}
    {{- end }}
    env: {{- include "longshore.environment" (list $root $isJob) | nindent 6 }}
    {{- with $v.extraEnvFrom }}
    envFrom: {{- toYaml . | nindent 6 }}
    {{- end }}
    {{- if not $isJob }}
    ports:
      - {name: registry, containerPort: {{ $v.containerPorts.registry }}, protocol: TCP}
      - {name: peer, containerPort: {{ $v.containerPorts.peer }}, protocol: TCP}
      - {name: metrics, containerPort: {{ $v.containerPorts.metrics }}, protocol: TCP}
      {{- if $v.dns.enabled }}
      - {name: dns, containerPort: {{ $v.containerPorts.dns }}, protocol: UDP}
      {{- end }}
    {{- /* /readyz fails on all pods of a region that is cut off, which would leave the Service without endpoints. */}}
    {{- range $probe, $path := dict "startupProbe" "/healthz" "livenessProbe" "/healthz" "readinessProbe" "/readyz/region" }}
    {{ $probe }}:
      httpGet: {path: {{ $path }}, port: metrics}
      {{- with get $v $probe }}{{ toYaml . | nindent 6 }}{{ end }}
    {{- end }}
    {{- end }}
    resources: {{- toYaml $v.resources | nindent 6 }}
    securityContext: {{- toYaml $v.securityContext | nindent 6 }}
    terminationMessagePolicy: FallbackToLogsOnError
    {{- /* No subPath: the kubelet does not update such a mount when its Secret changes. */}}
    volumeMounts:
      - {name: data, mountPath: /var/lib/longshore}
      - {name: tmp, mountPath: /tmp}
      {{- if $hasPodFiles }}
      - {name: pod-files, mountPath: /etc/longshore/pods, readOnly: true}
      {{- end }}
      {{- if $hasRecord }}
      - {name: kubernetes-credentials, mountPath: /etc/longshore/kubernetes, readOnly: true}
      {{- end }}
      {{- if $hasSettings }}
      - {name: settings, mountPath: /etc/longshore/settings, readOnly: true}
      {{- end }}
      {{- if $v.backup.existingClaim }}
      - {name: backups, mountPath: /var/backups/longshore}
      {{- end }}
      {{- if $v.tls.secretName }}
      - {name: tls, mountPath: /etc/longshore/tls, readOnly: true}
      {{- end }}
      {{- range $key, $_ := $secrets }}
      - {name: {{ regexReplaceAll "[._]" $key "-" }}, mountPath: /etc/longshore/{{ $key }}, readOnly: true}
      {{- end }}
      {{- with $v.extraVolumeMounts }}{{ toYaml . | nindent 6 }}{{ end }}
volumes:
  - name: tmp
    emptyDir: {sizeLimit: 1Gi}
  {{- if $hasPodFiles }}
  - name: pod-files
    configMap:
      name: {{ print (include "longshore.fullname" $root) "-pods" | quote }}
  {{- end }}
  {{- if $hasRecord }}
  - name: kubernetes-credentials
    projected:
      defaultMode: 288 # 0440
      sources:
        - serviceAccountToken: {path: token, expirationSeconds: 3600}
        - configMap: {name: kube-root-ca.crt, optional: true}
  {{- end }}
  {{- if $hasSettings }}
  - name: settings
    projected:
      defaultMode: 288 # 0440
      sources:
        - configMap: {name: {{ print (include "longshore.fullname" $root) "-settings" | quote }}, optional: true}
        {{- with $v.settingsSecret.name }}
        - secret: {name: {{ quote . }}, optional: true}
        {{- end }}
  {{- end }}
  {{- if or $isJob $v.persistence.existingClaim }}
  - name: data
    persistentVolumeClaim:
      claimName: {{ $v.persistence.existingClaim | default (printf "data-%s-%d" (include "longshore.fullname" $root) (int $v.maintenance.pod)) | quote }}
  {{- end }}
  {{- with $v.backup.existingClaim }}
  - name: backups
    persistentVolumeClaim:
      claimName: {{ quote . }}
  {{- end }}
  {{- with $v.tls.secretName }}
  - name: tls
    secret:
      secretName: {{ quote . }}
      defaultMode: 288 # 0440
  {{- end }}
  {{- range $key, $secret := $secrets }}
  - name: {{ regexReplaceAll "[._]" $key "-" }}
    secret:
      secretName: {{ quote $secret.name }}
      optional: {{ $secret.optional | default false }}
      defaultMode: 288 # 0440
      items:
        - {key: {{ quote $secret.key }}, path: {{ quote $secret.key }}}
  {{- end }}
  {{- with $v.extraVolumes }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}
