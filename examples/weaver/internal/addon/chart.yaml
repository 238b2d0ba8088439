{{- /* "helm upgrade --reuse-values" omits the values that were added after the installed release. */}}
{{- $values := deepCopy .Values }}
{{- range $key, $default := .Files.Get "defaults.yaml" | fromYaml }}
{{- if not (hasKey $values $key) }}{{ $_ := set $values $key $default }}{{ end }}
{{- end }}
{{- $_ := set $values "podLabels" (merge (dict) $values.podLabels $values.labels) }}

{{- range (include "weaver.manifest" $values | fromYaml).items | required "the values do not render a valid manifest" }}
{{- if eq .kind "DaemonSet" }}{{ include "weaver.checkEncryption" (dict "daemonSet" . "files" $.Files) }}{{ end }}
---
{{ toYaml . }}
{{- end }}

{{- define "weaver.checkEncryption" }}
{{- /* The patterns match containers in JSON. The API server omits an empty value, and the manifest does not. */}}
{{- $password := `"WEAVE_PASSWORD","value(From"|":"[^"])|--password` }}
{{- $optional := `min-security\W+(?i:none)` }}
{{- $after := toJson .daemonSet.spec.template.spec.containers }}

{{- /* A node with a password and a node without one connect only if the first has --min-security none. */}}
{{- $installed := lookup "apps/v1" "DaemonSet" "kube-system" "weave-net" }}
{{- if $installed }}
{{- $before := toJson $installed.spec.template.spec.containers }}
{{- if and (regexMatch $password $after) (not (regexMatch $password $before)) (not (regexMatch $optional $after)) }}
{{- fail "adding a password in one step would cut off the first node; upgrade with the password and --set 'args={--min-security=none}', wait for the rollout, and then upgrade again without that argument" }}
{{- end }}
{{- if and (regexMatch $password $before) (not (regexMatch $password $after)) (not (regexMatch $optional $before)) }}
{{- fail "removing the password in one step would cut off the first node; keep passwordSecret, or first upgrade with the password and --set 'args={--min-security=none}', and wait for the rollout" }}
{{- end }}
{{- end }}

{{- if regexMatch `"WEAVE_PASSWORD","value":"[^"]|--password("| |=[^" ])` $after }}
{{- fail (.files.Get "literal-password.txt") }}
{{- end }}

{{- if not (or (regexMatch $password $after) (regexMatch $optional $after)) }}
{{- fail (.files.Get "no-password.txt") }}
{{- end }}
{{- end }}

{{- with $values }}
{{- $labels := merge (dict "name" "weave-net") .labels }}
{{- if .podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {name: weave-net, namespace: kube-system, labels: {{ merge (dict) (.podMonitor.labels | default dict) $labels | toJson }}}
spec:
  selector: {matchLabels: {name: weave-net}}
  podMetricsEndpoints:
  # The port policy-metrics repeats some of these metrics.
  - port: metrics
    {{- with .podMonitor.interval }}
    interval: {{ toJson . }}
    {{- end }}
    relabelings: [{sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: node}]
{{- end }}

{{- /* The add-on cannot tell its removal from an update, so a hook removes what it has created. */}}
{{- $hook := dict "helm.sh/hook" "post-delete" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded,hook-failed" }}
{{- $metadata := dict "name" "weave-net-cleanup" "labels" (merge (dict "name" "weave-net-cleanup") .labels) "annotations" $hook }}
{{- $namespaced := merge (dict "namespace" "kube-system") $metadata }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{ toJson $namespaced }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {{ toJson $metadata }}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [list]}
- {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
- {apiGroups: [""], resources: [configmaps], resourceNames: [weave-net], verbs: [delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {{ toJson $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weave-net-cleanup}
subjects:
- {kind: ServiceAccount, name: weave-net-cleanup, namespace: kube-system}
---
apiVersion: batch/v1
kind: Job
{{- /* Helm runs hooks in the order of their weights, and the Job needs its permissions. */}}
metadata: {{ merge (dict "annotations" (dict "helm.sh/hook-weight" "1")) $namespaced | toJson }}
spec:
  activeDeadlineSeconds: 240
  template:
    spec:
      hostNetwork: true # the pod network is gone
      restartPolicy: OnFailure
      serviceAccountName: weave-net-cleanup
      nodeSelector: {{ toJson .nodeSelector }}
      tolerations: {{ toJson .tolerations }}
      imagePullSecrets: {{ toJson .imagePullSecrets }}
      containers:
      - name: cleanup
        image: {{ toJson .image }}
        command: [/usr/bin/weaver, cluster, cleanup]
        env:
        {{- range $name, $value := pick .env "KUBERNETES_SERVICE_HOST" "KUBERNETES_SERVICE_PORT" }}
        - {name: {{ $name }}, value: {{ toString $value | toJson }}}
        {{- end }}
        securityContext: {runAsUser: 65534, allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}
