//go:build docker

package e2e

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"
	core "k8s.io/api/core/v1"

	"github.com/overweave/overweave/internal/lab/kube"
	"github.com/overweave/overweave/internal/lab/labtest"
	"github.com/overweave/overweave/internal/lab/toolbox"
)

// This file makes the machine of TestEntryPoints a Kubernetes node. The API server is real, and the test
// takes the place of the kubelet.

const serviceAccountDir = "/run/secrets/kubernetes.io/serviceaccount"

// startControlPlane starts an API server, and gives root kubectl and helm. The machine is the only Node.
func startControlPlane(s *entryScene) {
	t := s.t
	for name, tool := range map[string]toolbox.Tool{"kubectl": toolbox.Kubernetes(), "helm": toolbox.Helm()} {
		program, err := exec.LookPath(name)
		if err != nil || !tool.Installed() {
			program = labtest.RequirePath(t, tool, "bin", name)
		}
		s.upload(program, "/root/"+name)
	}

	dir := labtest.TempDir(t)
	plane, err := kube.NewControlPlane(s.context(), s.addHost(entryAPI), netip.MustParseAddr(entryAPI), dir)
	require.NoError(t, err)

	s.upload(filepath.Join(dir, "kubeconfig"), "/root/kubeconfig")
	s.upload(plane.CAFile(), "/root/ca.crt")
	s.sh(`install -D -m 600 kubeconfig .kube/config
		install -D ca.crt ` + serviceAccountDir + `/ca.crt
		install Downloads/weaver kubectl helm /usr/bin/`)

	const node = `{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "host1"},
		"status": {"addresses": [{"type": "InternalIP", "address": "` + entryMachine + `"}]}}`
	_, err = plane.Kubectl(s.context(), node, "create", "--validate=false", "-f", "-")
	require.NoError(t, err)
}

// deployAddon returns a function that creates the Secret, installs the add-on with a command, and runs the
// container of the resulting DaemonSet.
func deployAddon(install string) func(*entryScene) {
	return func(s *entryScene) {
		require.Empty(s.t, s.sh("kubectl get daemonsets -A -o name"), "the refused command has installed something")
		s.sh("kubectl create secret generic -n kube-system weave-passwd --from-file=weave-passwd=/root/password")
		s.sh(inScene(install))

		var pod core.PodSpec
		text := s.sh("kubectl get daemonset -n kube-system weave-net -o jsonpath={.spec.template.spec}")
		require.NoError(s.t, json.Unmarshal([]byte(text), &pod))
		require.True(s.t, pod.HostNetwork)
		require.Len(s.t, pod.Containers, 1)

		s.sh("umask 077; kubectl create token -n kube-system " + pod.ServiceAccountName + " >" + serviceAccountDir + "/token")
		s.mountVolumes(pod)
		s.background(s.containerCommand(pod.Containers[0]))
		s.await("test -e /etc/cni/net.d/10-weave.conflist")

		// The add-on takes its peers from the Nodes, and the peer and the impostor are not Nodes.
		s.sh(inScene("weaver connect $PEERS"))
	}
}

// mountVolumes mounts the volumes of a pod's container on the machine itself, where other users see more of
// them than they would see of a real container.
func (s *entryScene) mountVolumes(pod core.PodSpec) {
	for _, mount := range pod.Containers[0].VolumeMounts {
		volume := pod.Volumes[slices.IndexFunc(pod.Volumes, func(v core.Volume) bool { return v.Name == mount.Name })]
		switch {
		case volume.Secret != nil:
			for _, item := range volume.Secret.Items {
				s.sh(fmt.Sprintf("%s | install -D -m %o /dev/stdin %s/%s",
					readSecret(volume.Secret.SecretName, item.Key), *volume.Secret.DefaultMode, mount.MountPath, item.Path))
			}
		case volume.HostPath.Path == mount.MountPath:
		case *volume.HostPath.Type == core.HostPathFileOrCreate:
			s.sh(fmt.Sprintf("install -D -m 644 %s %s", volume.HostPath.Path, mount.MountPath))
		default:
			s.sh(fmt.Sprintf("umask 022; mkdir -p %s %s; mount --bind %[1]s %[2]s", volume.HostPath.Path, mount.MountPath))
		}
	}
}

// containerCommand returns a shell command that runs a container's command with its environment.
func (s *entryScene) containerCommand(c core.Container) string {
	words := []string{"KUBERNETES_SERVICE_HOST=" + entryAPI, fmt.Sprint("KUBERNETES_SERVICE_PORT=", kube.APIPort)}
	for _, v := range c.Env {
		value := "'" + v.Value + "'"
		switch {
		case v.ValueFrom == nil:
		case v.ValueFrom.SecretKeyRef != nil:
			value = "$(" + readSecret(v.ValueFrom.SecretKeyRef.Name, v.ValueFrom.SecretKeyRef.Key) + ")"
		default:
			require.Equal(s.t, "spec.nodeName", v.ValueFrom.FieldRef.FieldPath)
			value = "host1"
		}
		words = append(words, v.Name+"="+value)
	}
	return strings.Join(slices.Concat(words, c.Command, c.Args), " ")
}

func readSecret(name, key string) string {
	return fmt.Sprintf("kubectl get secret -n kube-system %s -o jsonpath={.data.%s} | base64 -d", name, key)
}

// attachPod creates a Pod object, and calls the CNI plugin as a container runtime does.
func attachPod(s *entryScene) {
	s.sh(`kubectl run web --image none --overrides '{"spec": {"nodeName": "host1"}}'
		uid=$(kubectl get pod web -o jsonpath={.metadata.uid})
		echo '{"cniVersion": "1.0.0", "type": "weave-net", "name": "weave"}' |
			CNI_COMMAND=ADD CNI_CONTAINERID=web CNI_NETNS=/run/netns/workload CNI_IFNAME=eth0 CNI_PATH=/opt/cni/bin \
			CNI_ARGS="IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=web;K8S_POD_UID=$uid" /opt/cni/bin/weave-net`)
}
