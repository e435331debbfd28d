{{- $scanner := .Values.scanner -}}
{{- if $scanner.enabled -}}
{{- $v := .Values -}}
{{- $url := printf "http://%s.%s.svc.%s:%d" (include "longshore.fullname" .) .Release.Namespace $v.clusterDomain (int $v.service.port) -}}
{{- if eq (include "longshore.scheme" .) "https" }}{{ $url = include "longshore.publicUrl" . }}{{ end -}}
apiVersion: apps/v1
kind: Deployment
{{ include "longshore.metadata" (list . "-scanner" dict) }}
spec:
  replicas: {{ int $scanner.replicas }}
  {{- /* With the node's labels, these pods would be part of its Services and its disruption budget. */}}
  selector:
    matchLabels:
      app.kubernetes.io/name: longshore-scanner
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: longshore-scanner
        app.kubernetes.io/instance: {{ .Release.Name | quote }}
    spec:
      {{- /* Not the node's service account, which may have access to its bucket. */}}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {{- toYaml $v.podSecurityContext | nindent 8 }}
      {{- range $field, $value := merge (pick $scanner "nodeSelector" "tolerations") (pick $v "imagePullSecrets") }}
      {{- if $value }}
      {{ $field }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      initContainers:
        - name: trivy
          image: {{ required "scanner.trivyImage must name an image that has Trivy" $scanner.trivyImage | quote }}
          command: [cp, /usr/local/bin/trivy, /tools/trivy]
          resources: {{- toYaml $scanner.resources | nindent 12 }}
          securityContext: {{- toYaml $v.securityContext | nindent 12 }}
          volumeMounts:
            - {name: tools, mountPath: /tools}
      containers:
        - name: scanner
          image: {{ include "longshore.image" . | quote }}
          imagePullPolicy: {{ $v.image.pullPolicy }}
          command: [/usr/bin/cluster-cli, scan, worker]
          args:
            - {{ print "--registry=" ($scanner.registryUrl | default $url) | quote }}
            - {{ print "--username=" $scanner.username | quote }}
            - --password-file=/etc/longshore/password/password
            - --trivy=/tools/trivy
            {{- if $scanner.caSecret.name }}
            - --ca-file=/etc/longshore/ca/ca.crt
            {{- end }}
            {{- range $scanner.extraArgs }}
            - {{ quote . }}
            {{- end }}
          resources: {{- toYaml $scanner.resources | nindent 12 }}
          securityContext: {{- toYaml $v.securityContext | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: tools, mountPath: /tools, readOnly: true}
            - {name: tmp, mountPath: /tmp}
            - {name: password, mountPath: /etc/longshore/password, readOnly: true}
            {{- if $scanner.caSecret.name }}
            - {name: ca, mountPath: /etc/longshore/ca, readOnly: true}
            {{- end }}
      volumes:
        - name: tools
          emptyDir: {}
        - name: tmp
          emptyDir: {sizeLimit: {{ quote $scanner.scratchSize }}}
        - name: password
          secret:
            secretName: {{ required "scanner.passwordSecret.name must name the Secret with the robot's secret" $scanner.passwordSecret.name | quote }}
            defaultMode: 288 # 0440
            items:
              - {key: {{ quote $scanner.passwordSecret.key }}, path: password}
        {{- if $scanner.caSecret.name }}
        - name: ca
          secret:
            secretName: {{ quote $scanner.caSecret.name }}
            items:
              - {key: {{ quote $scanner.caSecret.key }}, path: ca.crt}
        {{- end }}
{{- end }}
