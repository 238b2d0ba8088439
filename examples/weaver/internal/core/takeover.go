package core

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// ErrUnknownPeer means that a peer has no address space.
var ErrUnknownPeer = errors.New("`weaver status ipam` shows who has addresses")

// TakeOver takes over the address space of a peer, given by name or nickname, and returns the number of addresses.
// It also removes an absent host that has no addresses.
func (s *Services) TakeOver(ctx context.Context, text string) (total uint64, err error) {
	text = canonicalPeer(text)
	gone, err := s.findOwners(text)

	ownsNothing := s.IPAM == nil || errors.Is(err, ErrUnknownPeer)
	if ownsNothing && s.Hooks.FindAbsent != nil {
		if absent := s.Hooks.FindAbsent(ctx, text); len(absent) > 0 {
			s.noteRemoved(absent...)
			return 0, nil
		}
	}
	if err != nil {
		return 0, err
	}
	for _, name := range gone {
		n, err := s.IPAM.TakeOver(ctx, name)
		total += n
		if err != nil {
			return total, err
		}
		s.Log.Info("address space taken over", "peer", name, "addresses", n)
		s.noteRemoved(name)
	}
	return total, nil
}

func (s *Services) noteRemoved(names ...peer.Name) {
	s.Router.ForgetPeers(names...) // other hosts notice a removal only if the host had addresses

	for _, hook := range s.Hooks.Removed {
		hook(names...)
	}
}

// takeOverUnreachable takes over the address space of all unreachable peers, and responds with the number of addresses.
func (s controlAPI) takeOverUnreachable(w http.ResponseWriter, r *http.Request) error {
	if err := s.checkTakeOver(); err != nil {
		return err
	}

	owners := s.IPAM.Status().Peers
	var n uint64
	var err error
	httpapi.WhileWaiting(w, r, takeOverWaitsFor, func() { n, err = s.IPAM.TakeOverUnreachable(r.Context()) })
	if err != nil {
		return err
	}

	var removed []peer.Name
	for _, owner := range owners {
		if _, member := s.Router.Member(owner.Peer); !member {
			removed = append(removed, owner.Peer)
		}
	}
	s.noteRemoved(removed...)

	httpapi.WriteJSON(w, n)
	return nil
}

// checkTakeOver returns an error if the host has no address ring.
func (s *Services) checkTakeOver() error {
	if s.IPAM == nil && s.IPAM6 != nil {
		return fmt.Errorf("%w: there is nothing to take over, because IPv6 addresses are derived from peer names", node.ErrUnsupported)
	}
	if s.IPAM == nil {
		return ErrNoRange
	}
	return nil
}

func takeOverWaitsFor() string {
	return "the dead peer to leave the mesh, and the other peers to report which ranges it had given them"
}

// canonicalPeer returns the usual spelling of a peer name, and any other text as it is. It also accepts the form
// "name(nickname)", in which the allocator prints peers.
func canonicalPeer(text string) string {
	nameText, _, _ := strings.Cut(text, "(")
	if name, err := userinput.PeerName(nameText); err == nil {
		return name.String()
	}
	return text
}

// findOwners returns the peer with a name or a nickname. A nickname may stand for several stations, because a laptop
// runs one for each network.
func (s *Services) findOwners(text string) ([]peer.Name, error) {
	if err := s.checkTakeOver(); err != nil {
		return nil, err
	}

	name, known, err := s.IPAM.Find(text)
	if errors.Is(err, ipam.ErrAmbiguous) {
		if stations := absentStations(s.IPAM.Status().Entries, text); len(stations) > 0 {
			return stations, nil
		}
		err = suggestRemoval(err)
	} else if err == nil && !known {
		err = fmt.Errorf("no peer %s has or had addresses: %w", text, ErrUnknownPeer)
	}
	return []peer.Name{name}, err
}

// absentStations returns the unreachable stations that have a nickname. It returns nil if an unreachable host has the
// nickname too, because that host may return with running containers.
func absentStations(ring []ipam.Entry, nickname string) (list []peer.Name) {
	for _, e := range ring {
		switch {
		case e.Nickname != nickname || e.IsKnownPeer || slices.Contains(list, e.Peer):
		case !e.Peer.IsStation():
			return nil
		default:
			list = append(list, e.Peer)
		}
	}
	return list
}

// suggestRemoval adds the command that removes the absent peers which have made a request fail.
func suggestRemoval(err error) error {
	var blocked interface{ AbsentPeers() []peer.Name }
	if !errors.As(err, &blocked) || len(blocked.AbsentPeers()) == 0 {
		return err
	}
	command := "weaver rmpeer"
	for _, name := range blocked.AbsentPeers() {
		command += " " + name.String()
	}
	return fmt.Errorf("%w; to remove the peers that are gone for good, run '%s'", err, command)
}
