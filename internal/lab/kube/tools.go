package kube

import (
	"os"

	"github.com/overweave/overweave/internal/lab/toolbox"
)

// Tools returns the tools that a cluster needs. Debian's Docker supplies containerd, runc and iptables.
func Tools() []toolbox.Tool {
	return []toolbox.Tool{toolbox.Kubernetes(), toolbox.Helm(), toolbox.CNIPlugins(), toolbox.Docker20()}
}

// programOf returns the name by which a node runs one of a tool's programs. An installed program is found in the
// node's PATH, and so is a program that the tool lacks, such as containerd.
func programOf(t toolbox.Tool, name string) string {
	path, missing := t.Path("bin", name)
	if missing != nil || t.Installed() {
		return name
	}
	if _, err := os.Stat(path); err != nil {
		return name
	}
	return path
}
