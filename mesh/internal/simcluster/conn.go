package main

import (
	"crypto/ed25519"
	"crypto/sha256"
	"log"
	"net"
	"slices"

	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/transport"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// A conn is a simulated host's end of a connection to a real host. A nil conn discards messages.
type conn struct {
	*transport.Conn
	from, to *host
	received map[peer.Name]*topology.Entry // the bases of patches; belongs to the reader
}

// connect opens and closes connections, so that a real host is connected to the simulated hosts among
// its adjacent peers. Simulated hosts do not listen, so they dial in both directions of a ring.
func (c *cluster) connect(to *host, adjacent []peer.Name) {
	n := to.real
	n.conns = slices.DeleteFunc(n.conns, func(k *conn) bool {
		if !slices.Contains(adjacent, k.from.name) {
			k.Fail(net.ErrClosed)
		}
		return k.Context().Err() != nil
	})
	for _, name := range adjacent {
		from := c.hosts[name]
		if !to.up() || !from.up() || from.real != nil || slices.ContainsFunc(n.conns, func(k *conn) bool { return k.from == from }) {
			continue
		}
		k, err := c.dial(from, to)
		if err != nil {
			log.Printf("%s: connect to %s: %v", from.nickname(), to.nickname(), err) // the next tick retries
			continue
		}
		if n.conns = append(n.conns, k); len(n.conns) == 1 {
			k.sendEntries(c.liveEntries(c.ringMembers()))
			c.state.gossipTo(k)
		}
	}
}

func (c *cluster) dial(from, to *host) (*conn, error) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: from.addr().Addr().AsSlice()}}
	socket, err := dialer.DialContext(c.ctx, "tcp", to.addr().String())
	if err != nil {
		return nil, err
	}
	k := &conn{Conn: c.transport.Open(c.ctx, socket, true), from: from, to: to, received: map[peer.Name]*topology.Entry{}}
	err = k.Handshake(wire.Handshake{MinVersion: wire.MaxVersion, Password: []byte(c.password), Identity: from.identity(), Self: wire.Features{
		Name: from.name, Nickname: from.nickname(), UID: from.uid, ConnID: uint64(peer.NewUID()),
		ShortID: from.shortID, HasShortID: true, Port: from.addr().Port(), Details: from.details(),
		Overlays: idleOverlay{}.Name(), Delta: true, GCM: true, Level: wire.Level,
	}})
	if err == nil {
		// A refusal also ends the connection, so the other end's verdict needs no check.
		_, err = k.Exchange([]byte{wire.TagDelta, wire.DeltaVerdict})
	}
	if err != nil {
		k.Close(err)
		return nil, err
	}
	go func() {
		k.Close(k.Serve(nil, func(tag byte, body []byte) error {
			if tag != wire.TagDelta || len(body) == 0 {
				return nil
			}
			return c.receive(k, body[0], body[1:])
		}))
	}()
	return k, nil
}

// identity returns the key that the PAKE requires. It follows from the peer name, so that a host keeps its key.
func (h *host) identity() ed25519.PrivateKey {
	seed := sha256.Sum256([]byte(h.name.String()))
	return ed25519.NewKeyFromSeed(seed[:])
}

// receive handles a topology message on the connection's goroutine.
func (c *cluster) receive(k *conn, kind byte, body []byte) error {
	switch kind {
	case wire.DeltaEntries:
		// Most entries are echoes of simulated hosts. Claiming to have a newer version saves decoding them.
		newest := &topology.Entry{Version: topology.MaxVersion}
		got, err := wire.ParseEntries(body, func(name peer.Name) *topology.Entry {
			if name == k.to.name || name == c.daemon {
				return k.received[name]
			}
			return newest
		})
		for _, e := range got.Fresh {
			k.received[e.Name] = e
		}
		for _, s := range got.Missed {
			k.send(wire.WantMessage([]peer.Name{s.Name}))
		}

		if len(got.Fresh) > 0 {
			c.post(func() { c.relay(got.Fresh) })
		}
		return err
	case wire.DeltaDigest:
		c.post(func() { k.send(wire.VersionsMessage(c.liveEntries(c.ringMembers()))) })
	case wire.DeltaWant:
		names, err := wire.ParseNames(body)
		c.post(func() { k.sendEntries(c.liveEntries(names)) })
		return err
	}
	return nil
}

// post runs f on the main goroutine.
func (c *cluster) post(f func()) {
	c.events <- func() error {
		f()
		return nil
	}
}

func (k *conn) send(msg []byte) {
	if k != nil {
		_ = k.Out.SendWait(k.Context(), msg) // anti-entropy repairs what a closed connection loses
	}
}

func (k *conn) sendEntries(entries []*topology.Entry) {
	for len(entries) > 0 {
		var msg []byte
		msg, entries = wire.AppendDelta(nil, entries, nil)
		k.send(msg)
	}
}
