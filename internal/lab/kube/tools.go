package kube

import (
	"context"

	"github.com/overweave/overweave/internal/lab/toolbox"
)

// Fetch puts the programs that a cluster needs into the user's cache. It uses Kubernetes, etcd and Helm from
// PATH if they are installed. Debian's Docker supplies containerd, runc and iptables.
func Fetch(ctx context.Context) error {
	for _, t := range []toolbox.Tool{toolbox.Kubernetes(), toolbox.Helm(), toolbox.CNIPlugins(), toolbox.Docker20()} {
		if err := t.Fetch(ctx); err != nil {
			return err
		}
	}
	return nil
}

// programOf returns the name by which a node runs one of a tool's programs. An installed program is found in the
// node's PATH.
func programOf(t toolbox.Tool, name string) string {
	path, missing := t.Path("bin", name)
	if missing != nil || t.Installed() {
		return name
	}
	return path
}
