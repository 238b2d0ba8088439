package docker

import (
	"errors"
	"path/filepath"

	"github.com/overweave/overweave/internal/lab/toolbox"
)

// Generation is a version of Docker.
type Generation string

const (
	// Old is Debian's Docker 20.10, with API version 1.41.
	Old Generation = "old"
	// Previous is Docker 28. It configures networks as [Current] does, but does not name containers to IPAM drivers.
	Previous Generation = "previous"
	// Current is a recent Docker, with API version 1.54.
	Current Generation = "current"
)

// Compose is the command of the current Docker Compose on a [Host] or [Machine]. The command docker-compose is
// Debian's version 1.
const Compose = "compose"

// Missing returns an error if the engine has to be fetched first.
func (g Generation) Missing() error {
	_, errEngine := g.engine().Path()
	if g == Old {
		return errEngine
	}

	// The old engine supplies containerd, iptables and the client to all engines.
	return errors.Join(errEngine, Old.Missing())
}

// engine returns the tool that has the generation's dockerd.
func (g Generation) engine() toolbox.Tool {
	switch g {
	case Previous:
		return toolbox.Docker28()
	case Current:
		return toolbox.Docker29()
	default:
		return toolbox.Docker20()
	}
}

// searchPath returns the directories with the generation's programs, if the toolbox is at root.
func (g Generation) searchPath(root string) []string {
	return []string{binOf(g.engine(), root), binOf(Old.engine(), root), binOf(toolbox.Compose(), root)}
}

func binOf(t toolbox.Tool, root string) string { return filepath.Join(root, t.Key(), "bin") }
