package declared

import (
	"fmt"
	"slices"
	"strings"

	"github.com/overweave/overweave/fastdp/node/backup"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/mesh/peer"
)

// choosePart returns the part of a backup that this host applies, or nil if it has no part. chosen
// is as in backup.Options.Host.
func (m *Manager) choosePart(c backup.Cluster, chosen string) (*backup.Host, error) {
	var matches []backup.Host
	if chosen == "" {
		matches = m.ownParts(c.Hosts)
	} else {
		name, _ := peer.Parse(chosen) // it may be a nickname
		matches = filter(c.Hosts, func(h backup.Host) bool {
			return strings.EqualFold(h.Nickname, chosen) || (name != 0 && h.Peer == name)
		})
	}

	switch {
	case len(matches) == 1 && m.isRunningElsewhere(matches[0]):
		return nil, fmt.Errorf("%s is still running; apply its part there, or stop it", matches[0])
	case len(matches) == 1:
		return &matches[0], nil
	case len(matches) > 1:
		return nil, fmt.Errorf("both %s and %s in the backup could be this host; choose a peer name with %s",
			matches[0], matches[1], m.cfg.Terms.Of(nodeext.TermBackupHost))
	case chosen != "":
		return nil, fmt.Errorf("the backup has no host %q", chosen)
	}
	return nil, nil
}

// ownParts returns the parts that may describe this host.
func (m *Manager) ownParts(hosts []backup.Host) []backup.Host {
	self := m.cfg.Router.Self()
	hasNickname := func(h backup.Host) bool { return h.Nickname != "" && strings.EqualFold(h.Nickname, self.Nickname) }

	byName := filter(hosts, func(h backup.Host) bool { return h.Peer == self.Name })
	if len(byName) > 0 && hasNickname(byName[0]) {
		return byName
	}

	// Nicknames need not be unique, so the part may belong to a host that is still running.
	byNickname := filter(hosts, func(h backup.Host) bool { return hasNickname(h) && !m.isRunningElsewhere(h) })
	return append(byName, byNickname...)
}

// isRunningElsewhere reports whether another member has the peer name and the nickname of a part.
func (m *Manager) isRunningElsewhere(h backup.Host) bool {
	other, running := m.cfg.Router.Member(h.Peer)
	return running && other.Nickname == h.Nickname && other.Name != m.cfg.Router.Self().Name
}

func filter[T any](list []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(list), func(element T) bool { return !keep(element) })
}
