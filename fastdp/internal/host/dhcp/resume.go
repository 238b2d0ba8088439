package dhcp

import (
	"context"
	"encoding/binary"
	"io"
	"maps"
	"net/netip"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/internal/base/chans"
)

// This file answers the requests that guests have sent while no server was running.
//
// A client whose rebind gets no reply waits for half of the remaining lease time before it asks
// again (RFC 2131, section 4.4.5), and systemd-networkd really waits those days. A shorter lease
// would take guests off the network while the daemon is stopped, and networkd ignores
// DHCPFORCERENEW. However, it keeps listening, and it uses one transaction ID for all renewals. A
// restarted server therefore answers each guest's last known transaction once more. A client that
// is not waiting for that reply discards it.

const (
	// resumeDelay gives a restarted daemon time to start its resolver and to learn the current routes.
	resumeDelay = 5 * time.Second
	// saveInterval limits the disk writes that guests can cause.
	saveInterval = 30 * time.Second
)

// A Transaction describes the last request of a guest that the server has acknowledged.
type Transaction struct {
	ID      uint32     `json:"id"`
	Addr    netip.Addr `json:"addr"`
	MaxSize int        `json:"maxSize,omitempty"` // of the reply's IP packet
}

// Transactions maps the names of ports to their last transactions.
type Transactions map[string]Transaction

// Resume gives the Server the transactions of the previous run, and a function that stores
// transactions for the next run. Call it at most once, before the first call of Serve.
func (s *Server) Resume(previous Transactions, save func(Transactions) error) {
	ctx, stop := context.WithCancel(context.Background())
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.Copy(s.transactions, previous)
	s.stopSaving = stop
	s.running.Go(func() { s.keepSaving(ctx, previous, save) })
}

// keepSaving stores the transactions after each change, and for the last time when ctx is canceled.
func (s *Server) keepSaving(ctx context.Context, saved Transactions, save func(Transactions) error) {
	for last := false; !last; {
		select {
		case <-s.changed:
		case <-ctx.Done():
		}
		last = ctx.Err() != nil
		s.mu.Lock()
		current := maps.Clone(s.transactions)
		s.mu.Unlock()
		if maps.Equal(current, saved) {
			continue
		}
		if err := save(current); err != nil {
			s.log.Warn("cannot store DHCP transactions", "err", err)
			chans.Wake(s.changed)
		} else {
			saved = current
		}
		_ = backoff.Sleep(ctx, saveInterval) // the loop notices that ctx is canceled
	}
}

// remember records a request that is being acknowledged.
func (s *Server) remember(port string, r request, addr netip.Addr) {
	t := Transaction{ID: binary.BigEndian.Uint32(r.header[xidAt:]), Addr: addr, MaxSize: r.maxSize}
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, served := s.ports[port]; served && s.transactions[port] != t {
		s.transactions[port] = t
		chans.Wake(s.changed)
	}
}

// resume answers a transaction of the previous run with the current lease, as if it were a renewal.
func (s *Server) resume(ctx context.Context, port string, t Transaction, conn io.Writer) {
	if err := backoff.Sleep(ctx, resumeDelay); err != nil {
		return
	}
	lease, ok := s.source(port)
	if !ok || !t.Addr.Is4() || t.Addr != lease.Addr.Addr() {
		return
	}
	renewal := request{header: make([]byte, optionsAt), kind: msgRequest, mac: lease.MAC, current: t.Addr, maxSize: t.MaxSize}
	binary.BigEndian.PutUint32(renewal.header[xidAt:], t.ID)
	copy(renewal.header[ciaddrAt:], t.Addr.AsSlice())
	reply, _ := renewal.reply(lease) // the next real renewal warns about omitted routes
	_, _ = conn.Write(reply)         // the guest may have exited
}
