package toolbox

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
)

// fromConda returns a tool that consists of packages from conda-forge. The environment is moved after
// the download, so its programs must not depend on compiled-in paths.
func fromConda(name, version string, packages ...string) Tool {
	list := strings.Join(packages, " ")

	build := func(ctx context.Context, scratch string) (string, error) {
		if _, err := exec.LookPath("micromamba"); err != nil {
			return "", fmt.Errorf("%w; install micromamba, so that the tests can download %s from conda-forge", err, list)
		}

		fmt.Printf("downloading %s for tests from conda-forge; nothing is installed\n", list)
		env := filepath.Join(scratch, "env")
		args := []string{
			"create", "--yes", "--quiet", "--root-prefix", filepath.Join(scratch, "root"), "--prefix", env,
			"--override-channels", "--channel", "conda-forge",
		}
		return env, run(ctx, scratch, nil, "micromamba", append(args, packages...)...)
	}

	return Tool{name: name, version: version, recipe: list, build: build}
}

// Compose is the current Docker Compose, as the program "compose". Debian's versions drop the options
// for IPAM drivers.
func Compose() Tool {
	const version = "5.5.1"
	return fromConda("compose", version, "docker-compose=="+version).withScript("mv bin/docker-compose bin/compose")
}

// Podman comes from conda-forge, because the version in Debian 12 has no network plugins.
func Podman() Tool {
	const version = "5.8"
	return fromConda("podman", version, "podman="+version, "netavark=1.17", "aardvark-dns=1.16")
}

// Nomad is the scheduler. Before you raise its version, check for new fingerprinters that its test must disable.
func Nomad() Tool {
	const version = "1.11"
	return fromConda("nomad", version, "nomad="+version)
}

// Kubernetes has the components of a cluster, with etcd. To test another version, install all of them.
func Kubernetes() Tool {
	const version = "1.34"
	t := fromConda("kubernetes", version, "etcd=3.4", "kubernetes-server="+version, "kubernetes-node="+version, "kubernetes-client="+version)
	t.programs = []string{"etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kube-proxy", "kubelet", "kubectl"}
	return t
}

// Helm installs the add-on's chart.
func Helm() Tool {
	const version = "4.2"
	t := fromConda("helm", version, "kubernetes-helm="+version)
	t.programs = []string{"helm"}
	return t
}
