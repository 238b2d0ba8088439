# The network of a Kubernetes cluster. The names are those of Weave Net 2.8, which this replaces.
apiVersion: v1
kind: List
items:
- apiVersion: v1
  kind: ServiceAccount
  metadata: {name: weave-net, namespace: kube-system, labels: {name: weave-net{{template "weaver.more" .labels}}}}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata: {name: weave-net, labels: {name: weave-net{{template "weaver.more" .labels}}}}
  rules:
  - {apiGroups: [""], resources: [pods, namespaces, nodes], verbs: [get, list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [get, list, watch]}
  - {apiGroups: [policy.networking.k8s.io], resources: [clusternetworkpolicies], verbs: [get, list, watch]}
  - {apiGroups: [""], resources: [services], verbs: [list]}
  - {apiGroups: [networking.k8s.io], resources: [servicecidrs], verbs: [list]}
  - {apiGroups: [""], resources: [nodes/status], verbs: [patch, update]}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  metadata: {name: weave-net, labels: {name: weave-net{{template "weaver.more" .labels}}}}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: weave-net}
  subjects:
  - {kind: ServiceAccount, name: weave-net, namespace: kube-system}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: Role
  metadata: {name: weave-net, namespace: kube-system, labels: {name: weave-net{{template "weaver.more" .labels}}}}
  rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [weave-net], verbs: [get, update]}
  - {apiGroups: [""], resources: [configmaps], verbs: [create]}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  metadata: {name: weave-net, namespace: kube-system, labels: {name: weave-net{{template "weaver.more" .labels}}}}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: weave-net}
  subjects:
  - {kind: ServiceAccount, name: weave-net, namespace: kube-system}
- apiVersion: apps/v1
  kind: DaemonSet
  metadata:
    name: weave-net
    namespace: kube-system
    labels: {name: weave-net{{template "weaver.more" .labels}}}
    {{- with .annotations}}
    annotations: {{toJson .}}
    {{- end}}
  spec:
    selector: {matchLabels: {name: weave-net}}
    minReadySeconds: 5
    updateStrategy: {{toJson .updateStrategy}}
    template:
      metadata:
        labels: {name: weave-net{{template "weaver.more" .podLabels}}}
        {{- with .podAnnotations}}
        annotations: {{toJson .}}
        {{- end}}
      spec:
        hostNetwork: true
        dnsPolicy: ClusterFirstWithHostNet
        serviceAccountName: weave-net
        priorityClassName: {{toJson .priorityClassName}}
        terminationGracePeriodSeconds: 10
        nodeSelector: {{toJson .nodeSelector}}
        tolerations: {{toJson .tolerations}}
        {{- with .imagePullSecrets}}
        imagePullSecrets: {{toJson .}}
        {{- end}}
        containers:
        - name: weave
          image: {{toJson .image}}
          command: [/usr/bin/weaver, cluster, run]
          args: {{toJson .args}}
          env:
          - {name: HOSTNAME, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: spec.nodeName}}}
          {{- if .passwordSecret}}
          - {name: WEAVE_PASSWORD, valueFrom: {secretKeyRef: {name: {{toJson .passwordSecret}}, key: {{toJson .passwordSecret}}}}}
          - {name: WEAVER_SECRET_FILE, value: /etc/weaver/secret/password}
          {{- end}}
          {{- range $name, $value := .env}}
          - {name: {{toJson $name}}, value: {{toString $value | toJson}}}
          {{- end}}
          ports:
          - {name: metrics, containerPort: 6782}
          - {name: policy-metrics, containerPort: 6781}
          # Capabilities are not enough: a pod has no other portable way to open /dev/net/tun and to write sysctls.
          securityContext: {privileged: true}
          resources: {{toJson .resources}}
          readinessProbe: {httpGet: {host: 127.0.0.1, path: /ready, port: 6784}, periodSeconds: 5}
          # A new node first waits for the API server, however long that takes.
          startupProbe: {httpGet: {host: 127.0.0.1, path: /status, port: 6784}, periodSeconds: 2, timeoutSeconds: 10, failureThreshold: 1000000}
          livenessProbe: {httpGet: {host: 127.0.0.1, path: /status, port: 6784}, periodSeconds: 20, timeoutSeconds: 10, failureThreshold: 6}
          volumeMounts:
          - {name: weavedb, mountPath: /weavedb}
          - {name: cni-bin, mountPath: /host/opt/cni/bin}
          - {name: cni-conf, mountPath: /host/etc/cni/net.d}
          - {name: machine-id, mountPath: /host/etc/machine-id, readOnly: true}
          - {name: netns, mountPath: /run/netns, mountPropagation: HostToContainer}
          - {name: xtables-lock, mountPath: /run/xtables.lock}
          {{- if .passwordSecret}}
          - {name: password, mountPath: /etc/weaver/secret, readOnly: true}
          {{- end}}
        volumes:
        {{- if .passwordSecret}}
        - {name: password, secret: {secretName: {{toJson .passwordSecret}}, defaultMode: 256, items: [{key: {{toJson .passwordSecret}}, path: password}]}}
        {{- end}}
        - {name: weavedb, hostPath: {path: /var/lib/weave, type: DirectoryOrCreate}}
        - {name: cni-bin, hostPath: {path: {{toJson .cniBinDir}}, type: DirectoryOrCreate}}
        - {name: cni-conf, hostPath: {path: {{toJson .cniConfDir}}, type: DirectoryOrCreate}}
        - {name: machine-id, hostPath: {path: /etc/machine-id, type: FileOrCreate}}
        - {name: netns, hostPath: {path: /run/netns, type: DirectoryOrCreate}}
        - {name: xtables-lock, hostPath: {path: /run/xtables.lock, type: FileOrCreate}}
