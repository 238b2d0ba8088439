package core

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/iplist"
	"github.com/overweave/overweave/examples/weaver/internal/owner"
	"github.com/overweave/overweave/examples/weaver/internal/store"
	"github.com/overweave/overweave/internal/device"
)

// containerID matches the IDs that container runtimes assign, in full or abbreviated.
var containerID = regexp.MustCompile(`^[0-9a-f]{12,64}$`)

// AddName registers a DNS record on behalf of a client, and stores it so that it survives a restart.
// The names that a container gets when it is attached are stored with the attachment instead.
func (s *Services) AddName(name, id string, addr netip.Addr) error {
	if err := s.Names.Register(name, id, addr); err != nil {
		return err
	}
	attached := slices.ContainsFunc(s.Attachments.List(), func(att api.Attachment) bool { return id == att.ID || id == att.Container })
	if err := s.Store.PutName(store.Name{Name: name, Owner: id, Addr: addr.Unmap(), Attached: attached}); err != nil {
		return fmt.Errorf("store name %s: %w", name, err)
	}
	return nil
}

// syncStoredNames applies changes of the DNS table to the stored names. Detaching a container removes
// its names, and the host's names follow its address.
func syncStoredNames(s *Services, changed []dns.Entry) {
	var removed []store.Name
	for _, e := range changed {
		n := store.Name{Name: e.Hostname, Owner: e.Owner, Addr: e.Addr}
		if !e.Live() {
			removed = append(removed, n)
		} else if owner.Parse(e.Owner).Kind == owner.Host {
			if err := s.Store.PutName(n); err != nil {
				s.Log.Warn("cannot store DNS name", "name", n.Name, "err", err)
			}
		}
	}
	if err := s.Store.DeleteNames(removed); err != nil {
		s.Log.Warn("cannot delete stored DNS names", "err", err)
	}
}

// restoreNames registers the stored names again, and deletes the names whose owner disappeared while
// the daemon was not running.
func restoreNames(s *Services) error {
	names, err := s.Store.Names()
	if err != nil || s.Names == nil || len(names) == 0 {
		return err
	}
	running, err := runningContainers(s)
	if err != nil {
		return err
	}
	var stale []store.Name
	for _, n := range names {
		valid := true
		if owner.Parse(n.Owner).Kind == owner.Host {
			valid = iplist.Has(s.HostAddrs.Addresses(), n.Addr)
		} else if n.Attached || containerID.MatchString(n.Owner) {
			valid = running[n.Owner]
		}
		if !valid {
			stale = append(stale, n)
		} else if err := s.Names.Register(n.Name, n.Owner, n.Addr); err != nil { // for example after a change of --dns-domain
			s.Log.Warn("cannot restore DNS name", "name", n.Name, "err", err)
			stale = append(stale, n)
		}
	}
	return s.Store.DeleteNames(stale)
}

// runningContainers returns the attachment IDs and container IDs that still have an interface.
func runningContainers(s *Services) (map[string]bool, error) {
	links, err := device.Links()
	exists, running := map[string]bool{}, map[string]bool{}
	for _, l := range links {
		exists[l.Name] = true
	}
	for _, att := range s.Attachments.List() {
		if exists[att.Port] {
			running[att.ID], running[att.Container] = true, true
		}
	}
	return running, err
}
