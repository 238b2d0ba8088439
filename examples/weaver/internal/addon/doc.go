// Package addon runs the daemon as the pod network of a Kubernetes cluster. It discovers the other
// nodes through the API server, installs the CNI plugin, watches the objects that network policies
// depend on, and reclaims the address ranges of deleted nodes.
//
// It uses the same object names and files as Weave Net 2.8, so either can replace the other in a
// running cluster. See docs/guides/kubernetes.md.
package addon
