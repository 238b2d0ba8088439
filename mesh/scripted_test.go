package mesh

import (
	"bytes"
	"context"
	"encoding/gob"
	"io"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/testvec"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/transport"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/meshtest"
	"github.com/overweave/overweave/mesh/peer"
)

// Vectors that tell how a peer reacts to what a scripted other end does.

// client is a scripted end of a connection to a router at host(1).
type client struct {
	net.Conn
	s *wire.Session
}

func dialRouter(t *testing.T, n *meshtest.Network, from int) net.Conn {
	c, err := n.Host(host(from)).Dial(t.Context(), netip.Addr{}, netip.AddrPortFrom(host(1), 6783))
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// join introduces a peer of the protocol of Weave Net.
func join(t *testing.T, n *meshtest.Network, who peer.Name, connID uint64) *client {
	return joinAs(t, n, wire.Features{Name: who, ConnID: connID})
}

// joinAs introduces a peer with these features; its UID follows from its name.
func joinAs(t *testing.T, n *meshtest.Network, f wire.Features) *client {
	c := dialRouter(t, n, 1000+int(f.Name&0xff))
	f.UID, f.Nickname = peer.UID(f.Name)+77, "scripted"
	if f.Delta {
		f.Level = wire.Level
	}
	i := wire.Handshake{Self: f, MinVersion: 1, Outbound: true}
	s, err := i.Run(c, c)
	require.NoError(t, err)

	joined := &client{c, s}
	if f.Delta {
		joined.send(t, []byte{wire.TagDelta, wire.DeltaVerdict})
	}
	return joined
}

// joinDelta introduces a peer that speaks topology deltas, and then takes whatever comes and shows signs of life.
func joinDelta(t *testing.T, n *meshtest.Network, who peer.Name) *client {
	c := joinAs(t, n, wire.Features{Name: who, ConnID: 1, Delta: true, Port: 1})
	go c.answerPings()
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	go func() {
		for loop.Sleep(ctx, transport.HeartbeatInterval) {
			frame, _ := c.s.Out.Append(nil, []byte{wire.TagHeartbeat})
			if _, err := c.Write(frame); err != nil {
				return
			}
		}
	}()
	return c
}

// answerPings discards all other messages, until the connection ends.
func (c *client) answerPings() {
	for {
		msg, err := c.s.In.Next()
		if err != nil {
			return
		}

		if token, ok := bytes.CutPrefix(msg, []byte{wire.TagDelta, wire.DeltaPing}); ok {
			frame, _ := c.s.Out.Append(nil, append([]byte{wire.TagDelta, wire.DeltaPong}, token...))
			_, _ = c.Write(frame)
		}
	}
}

// tell sends entries as a topology delta.
func (c *client) tell(t *testing.T, entries ...*topology.Entry) {
	msg, rest := wire.AppendDelta(nil, entries, nil)
	require.Empty(t, rest)
	c.send(t, msg)
}

func (c *client) send(t *testing.T, msg []byte) {
	frame, err := c.s.Out.Append(nil, msg)
	require.NoError(t, err)
	_, err = c.Write(frame)
	require.NoError(t, err)
}

// sendTopology tells of peers and their connections, all established.
func (c *client) sendTopology(t *testing.T, lists map[peer.Name][]peer.Name) {
	var entries []*topology.Entry
	for n, list := range lists {
		var conns []byte
		for _, q := range list {
			conns = topology.AppendConn(conns, topology.Conn{Remote: q, Established: true})
		}
		entries = append(entries, &topology.Entry{Name: n, UID: peer.UID(n) + 77, Version: 10, Conns: topology.ConnList(conns)})
	}
	c.send(t, wire.EncodeMessage(wire.TagGossip, wire.TopologyChannel, c.s.Remote.Name, 0, wire.EncodeUpdate(entries)))
}

// received reads what has come until now, other than topology and heartbeats.
func (c *client) received(t *testing.T) (list [][]byte) {
	require.NoError(t, c.SetReadDeadline(time.Now().Add(time.Millisecond)))
	for {
		msg, err := c.s.In.Next()
		if err != nil {
			return list
		}
		m, err := wire.ParseMessage(msg[0], msg[1:])
		if err != nil || string(m.Channel) != wire.TopologyChannel {
			list = append(list, msg)
		}
	}
}

// closed reports whether the other end has closed within a moment.
func closed(t *testing.T, c net.Conn) bool {
	require.NoError(t, c.SetReadDeadline(time.Now().Add(700*time.Millisecond)))
	buf := make([]byte, 1<<16)
	for {
		if _, err := c.Read(buf); err != nil {
			return !strings.Contains(err.Error(), "timeout")
		}
	}
}

func old(c Config) Config {
	c.NoDeltas = true
	return c
}

func TestVectorRefusals(t *testing.T) {
	var in struct {
		Password string    `json:"password_utf8"`
		Name     peer.Name `json:"reference_name"`
	}
	var want struct {
		Results []struct {
			Case     string
			Sends    testvec.Hex `json:"client_sends_hex"`
			Closed   bool        `json:"closed_by_reference"`
			Password bool        `json:"password_set_at_reference"`
		}
	}
	testvec.Load(t, "refusals", &in, &want)
	// Where we are stricter, as section 11 of docs/protocol/weavenet-mesh.md advises.
	stricter := map[string]bool{"max-features-length": true, "low-order-public-key": true, "zero-name": true}
	for _, w := range want.Results {
		if len(w.Sends) == 0 || w.Case == "good-encrypted" || w.Case == "replay" || w.Case == "plain-after-encrypted" {
			continue // these depend on the reference's random key
		}
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(0)
			c := old(inMemory(n, 1))
			c.Name = in.Name
			if w.Case == "self" {
				c.UID = 1
			}
			if w.Case == "connection-limit" {
				return // ours shapes, see TestLimit
			}
			if w.Password {
				c.Password = []byte(in.Password)
			}
			r := start(t, c)
			synctest.Wait()
			conn := dialRouter(t, n, 2)
			_, err := conn.Write(w.Sends)
			require.NoError(t, err)
			require.Equal(t, w.Closed || stricter[w.Case], closed(t, conn), "%s: %v", w.Case, r.Status().Ended)
			_ = conn.Close()
			r.stop()
		})
	}
}

func TestVectorMalformedGossip(t *testing.T) {
	var in struct{ Receiver peer.Name }
	var want struct {
		Results []struct {
			Case    string
			StaysUp bool        `json:"connection_stays_up"`
			Message testvec.Hex `json:"message_hex"`
		}
	}
	testvec.Load(t, "gossip-malformed", &in, &want)
	for _, w := range want.Results {
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(0)
			c := old(inMemory(n, 1))
			c.Name = in.Receiver
			r := start(t, c)
			synctest.Wait()
			cl := join(t, n, name(1), 5)
			cl.send(t, w.Message)
			require.Equal(t, !w.StaysUp, closed(t, cl), "%s: %v", w.Case, r.Status().Ended)
			_ = cl.Close()
			r.stop()
		})
	}
}

func TestVectorDuplicates(t *testing.T) {
	var want struct {
		Results []struct {
			Case         string
			FirstClosed  bool   `json:"first_closed"`
			FirstUID     uint64 `json:"first_uid"`
			SecondClosed bool   `json:"second_closed"`
			SecondUID    uint64 `json:"second_uid"`
		}
	}
	testvec.Load(t, "duplicate-connections", nil, &want)
	for _, w := range want.Results {
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(0)
			r := start(t, old(inMemory(n, 1)))
			synctest.Wait()
			first, second := joinUID(t, n, w.FirstUID), joinUID(t, n, w.SecondUID)
			require.Equal(t, w.FirstClosed, closed(t, first), w.Case)
			require.Equal(t, w.SecondClosed, closed(t, second), w.Case)
			r.stop()
		})
	}
}

func TestVectorTieBreak(t *testing.T) {
	var want struct {
		Results []struct {
			Existing string `json:"existing_connection_uid"`
			New      string `json:"new_connection_uid"`
			Result   string
		}
	}
	testvec.Load(t, "duplicate-tie-break", nil, &want)
	for _, w := range want.Results {
		r, err := New(Config{Name: 1, Plaintext: true})
		require.NoError(t, err)
		open := func(text string) *neighbour {
			uid, err := peer.ParseUID(text)
			require.NoError(t, err)
			return idleNeighbour(t, r, uint64(uid), wire.Features{Name: 2, UID: 5})
		}
		one, two := open(w.Existing), open(w.New)
		r.neighbours[2] = one
		err = r.connector.table.resolveDuplicate(two)
		kept := map[bool]string{true: "keep-new-close-existing", false: "keep-existing-close-new"}[err == nil]
		if err != nil && one.Context().Err() != nil {
			kept = "close-both"
		}
		require.Equal(t, w.Result, kept)
	}
}

func TestVectorTimeouts(t *testing.T) {
	var want struct {
		Results []struct {
			Case    string
			Seconds int `json:"nominal_s"`
		}
	}
	testvec.Load(t, "timeouts", nil, &want)
	half := []byte{0, 0, 0, 9, 1}
	for _, w := range want.Results {
		synctest.Test(t, func(t *testing.T) {
			n := meshtest.NewNetwork(0)
			r := start(t, old(inMemory(n, 1)))
			synctest.Wait()
			var c net.Conn
			switch w.Case {
			case "silence after the introduction", "half a message after the introduction":
				c = join(t, n, name(9), 1)
				if strings.HasPrefix(w.Case, "half") {
					_, _ = c.Write(half)
				}
			default:
				c = dialRouter(t, n, 9)
				_, _ = c.Write(map[string][]byte{
					"header and flag, no features": []byte("weave\x01\x02\x00"), "header only": []byte("weave\x01\x02"),
					"incomplete header": []byte("wea"), "nothing sent at all": nil,
				}[w.Case])
			}
			start := time.Now()
			buf := make([]byte, 1<<16)
			for err := error(nil); err == nil; _, err = c.Read(buf) {
			}
			require.Equal(t, time.Duration(w.Seconds)*time.Second, time.Since(start), w.Case)
			_ = c.Close()
			r.stop()
		})
	}
}

// joinUID joins with the connection uid that is asked for: it reads the other end's part of it before it sends its own.
func joinUID(t *testing.T, n *meshtest.Network, uid uint64) net.Conn {
	c := dialRouter(t, n, 9)
	_, err := c.Write([]byte("weave\x01\x02\x00"))
	require.NoError(t, err)
	_, err = io.ReadFull(c, make([]byte, 8))
	require.NoError(t, err)
	in := wire.NewReader(c)
	in.Version = 2
	m, err := in.Features()
	require.NoError(t, err)
	theirs, err := strconv.ParseUint(m["ConnID"], 10, 64)
	require.NoError(t, err)
	m["Name"], m["UID"], m["ConnID"] = name(9).String(), "9", strconv.FormatUint(theirs^uid, 10)
	var features bytes.Buffer
	require.NoError(t, gob.NewEncoder(&features).Encode(m))
	(&client{c, &wire.Session{Out: &wire.Writer{Version: 2}}}).send(t, features.Bytes())
	synctest.Wait()
	return c
}
