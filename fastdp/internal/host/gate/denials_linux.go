package gate

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"github.com/overweave/overweave/fastdp/allow/acl"
	"github.com/overweave/overweave/fastdp/internal/host/nftacl"
)

// ReadLog passes the denied packets to a function until ctx is canceled, and refuses those that ask for it.
// The function may be nil. ReadLog returns early if the log cannot be read.
func (s *Source) ReadLog(ctx context.Context, denied func(acl.Denial)) error {
	log, err := nftacl.OpenLog(s.cfg.LogGroup, 0)
	if err != nil {
		return err
	}
	defer log.Close()
	defer context.AfterFunc(ctx, func() { _ = log.Close() })()
	log.PortOf = s.senderWith
	for {
		d, err := log.Read()
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return err
		case denied != nil:
			denied(d)
		}
	}
}

// senderWith returns the port that has an address, and a list for the connections that it opens.
func (s *Source) senderWith(addr netip.Addr) (port string, mac net.HardwareAddr) {
	s.keeper.mu.Lock()
	defer s.keeper.mu.Unlock()
	for _, p := range s.keeper.ports {
		if p.Lists[s.cfg.Kind].Sent && slices.ContainsFunc(p.Addresses, func(a netip.Prefix) bool { return a.Addr() == addr }) {
			return p.Name, p.MAC
		}
	}
	return "", nil
}

// Unlogged returns the number of packets that network policies have denied above the log's rate.
func (s *Source) Unlogged() uint64 {
	s.keeper.mu.Lock()
	defer s.keeper.mu.Unlock()
	s.unlogged.Read(s.rules.Rules)
	return s.unlogged.Total
}
