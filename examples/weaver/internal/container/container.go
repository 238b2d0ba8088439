// Package container looks up the containers of a container runtime and rewrites their /etc/hosts.
package container

import (
	"context"
	"errors"
	"strings"

	"github.com/overweave/overweave/internal/kernel/namespace"
)

// Container describes a container as its runtime reports it.
type Container struct {
	ID         string // 64 hexadecimal digits
	Name       string // without a leading slash
	PID        int    // of the container's main process on this host; 0 if it is not running
	State      string // running, paused, restarting, created, exited or dead
	NetNS      string // path of the network namespace; "" if the container is not running
	Hostname   string
	Domainname string
	HostsPath  string // the file on the host that is mounted as /etc/hosts
	Compose    string // "project/service" if Docker Compose has created the container
	// AllowFrom and AllowTo are the access rules in the container's labels, or "" if it has no such label. If
	// InvalidRules is not nil, it says what is wrong with those labels, and the container must not be attached.
	AllowFrom, AllowTo string
	InvalidRules       error
	// StoredLists is the value for api.AttachRequest.StoredLists.
	StoredLists bool
}

// FQDN returns the container's fully qualified host name, or "" if the name has no domain.
func (c Container) FQDN() string {
	name := strings.Trim(c.Hostname+"."+c.Domainname, ".")
	if !strings.Contains(name, ".") {
		return ""
	}
	return name
}

// ErrUnknown means that the runtime does not know the container.
var ErrUnknown = errors.New("no such container")

// Finder looks up a container by name, ID or ID prefix. The error wraps [ErrUnknown] if no
// container matches.
type Finder interface {
	Find(ctx context.Context, ref string) (Container, error)
}

// IsElsewhere reports whether the container's process ID belongs to a different container on this
// host, which means that the runtime runs on another host.
func (c Container) IsElsewhere() bool {
	id := namespace.ContainerID(c.PID)
	return id != "" && id != c.ID
}
