# Reports the images that this cluster runs, every 15 minutes. See docs/operating/deployed-images.md.
# Replace the image, the registry's URL and the name prod-eu.
apiVersion: v1
kind: Namespace
metadata:
  name: longshore-report
  labels: {pod-security.kubernetes.io/enforce: restricted}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: longshore-report, namespace: longshore-report}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: longshore-report}
rules:
  # The job reads every kind that it may list. Add the custom kinds that name images in your cluster.
  - {apiGroups: [""], resources: [pods, podtemplates, replicationcontrollers], verbs: [list]}
  - apiGroups: [apps]
    resources: [controllerrevisions, daemonsets, deployments, replicasets, statefulsets]
    verbs: [list]
  - {apiGroups: [batch], resources: [cronjobs, jobs], verbs: [list]}
  - apiGroups: [argoproj.io]
    resources: [clusterworkflowtemplates, cronworkflows, rollouts, workflowtemplates]
    verbs: [list]
  - {apiGroups: [apps.openshift.io], resources: [deploymentconfigs], verbs: [list]}
  - {apiGroups: [serving.knative.dev], resources: [revisions, services], verbs: [list]}
  - {apiGroups: [keda.sh], resources: [scaledjobs], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: longshore-report}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: longshore-report}
subjects:
  - {kind: ServiceAccount, name: longshore-report, namespace: longshore-report}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: longshore-report, namespace: longshore-report}
spec:
  schedule: "*/15 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 840
      template:
        spec:
          serviceAccountName: longshore-report
          restartPolicy: Never
          enableServiceLinks: false
          imagePullSecrets: [{name: registry}]
          securityContext:
            # The image's user is not root. OpenShift assigns another, and would reject a fixed one.
            runAsNonRoot: true
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: report
              image: images.example.com/longshore:0.1.0
              command: [/usr/bin/cluster-cli, deployed, report, prod-eu, --in-cluster]
              env:
                - {name: LONGSHORE_ENDPOINTS, value: "https://registry.example.com"}
                - {name: REGISTRY_AUTH_FILE, value: /etc/longshore/login/.dockerconfigjson}
                # With a private CA, create the ConfigMap registry-ca with the key ca.crt.
                - {name: SSL_CERT_DIR, value: "/etc/ssl/certs:/etc/longshore/ca"}
              resources:
                requests: {cpu: 100m, memory: 128Mi}
                limits: {memory: 1Gi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              terminationMessagePolicy: FallbackToLogsOnError
              volumeMounts:
                - {name: login, mountPath: /etc/longshore/login, readOnly: true}
                - {name: ca, mountPath: /etc/longshore/ca, readOnly: true}
          volumes:
            - {name: login, secret: {secretName: registry}}
            - {name: ca, configMap: {name: registry-ca, optional: true}}
