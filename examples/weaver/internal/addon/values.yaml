# Labels for all objects, including the pods, and annotations for the DaemonSet.
labels: {}
annotations: {}
podLabels: {}
podAnnotations: {}

# A list of {name: SECRET}, for Secrets in kube-system.
imagePullSecrets: []
priorityClassName: system-node-critical
resources:
  requests: {cpu: 50m, memory: 100Mi}

# A node that does not run the add-on has no pod network.
nodeSelector: {kubernetes.io/os: linux}
tolerations:
- {effect: NoSchedule, operator: Exists}
- {effect: NoExecute, operator: Exists}

# maxSurge is not supported, because a node can run only one daemon.
updateStrategy:
  type: RollingUpdate
  rollingUpdate: {maxUnavailable: 1}

# Requires the CRDs of the Prometheus Operator. An empty interval selects Prometheus's default.
podMonitor:
  enabled: false
  interval: ""
  labels: {}
