package main

import (
	"context"
	"io"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/memberlist"

	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/peer"
)

// clusterKey is the password of the mesh and the AES-256 key of memberlist.
const clusterKey = "0123456789abcdef0123456789abcdef"

// A clusterNode is one peer of either library. Peer i joins through peer (i-1)/2, and runs until the
// process exits.
type clusterNode struct {
	index     int
	members   atomic.Int64 // live peers, including this peer
	failures  atomic.Int64 // failures that this peer has reported
	received  atomic.Int64 // distinct broadcasts
	broadcast func(msg []byte)
	conns     func() int
}

func (n *clusterNode) startMesh(ctx context.Context) error {
	c := mesh.Config{
		Name: peer.Name(0x020000000001 + n.index), Nickname: "host" + strconv.Itoa(n.index), Listen: clusterAddress(n.index),
		Password: []byte(clusterKey),
	}
	if n.index > 0 {
		c.Targets = []string{clusterAddress((n.index - 1) / 2).String()}
	}
	r, err := mesh.New(c)
	if err != nil {
		return err
	}
	s, err := r.Join("bench", benchReceiver{got: &n.received})
	if err != nil {
		return err
	}
	n.broadcast = func(msg []byte) { s.Broadcast(benchData{msg}) }
	n.conns = func() int { return len(r.Status().Connections) }
	failed := make(chan error, 1)
	go func() { failed <- r.Run(ctx) }()
	listening := make(chan error, 1)
	go func() {
		for e := range r.WatchPeers(ctx) {
			switch e.Kind {
			case mesh.PeerJoined:
				n.members.Add(1)
			case mesh.PeerFailed:
				n.members.Add(-1)
				n.failures.Add(1)
			}
			if e.Peer.Name == c.Name && len(e.Peer.Addrs) > 0 && len(listening) == 0 {
				listening <- nil
			}
		}
	}()
	select {
	case err = <-failed:
	case err = <-listening:
	}
	return err
}

// memberlistConfig returns memberlist's LAN defaults, with encryption, for the peer with an index.
func memberlistConfig(index int) *memberlist.Config {
	addr := clusterAddress(index)
	c := memberlist.DefaultLANConfig()
	c.Name = "host" + strconv.Itoa(index)
	c.SecretKey = []byte(clusterKey)
	c.LogOutput = io.Discard
	c.BindAddr = addr.Addr().String()
	c.BindPort = int(addr.Port())
	c.AdvertisePort = c.BindPort
	return c
}

// startMemberlist starts a peer of memberlist. Its first error in joining goes to failed.
func (n *clusterNode) startMemberlist(failed chan<- error) error {
	d := &memberlistDelegate{node: n}
	c := memberlistConfig(n.index)
	c.Delegate, c.Events = d, d
	d.queue.NumNodes, d.queue.RetransmitMult = func() int { return int(n.members.Load()) }, c.RetransmitMult
	list, err := memberlist.Create(c)
	if err != nil {
		return err
	}
	n.broadcast = func(msg []byte) { d.forward(msg) }
	n.conns = func() int { return 0 }
	if n.index > 0 {
		go func() {
			if _, err := list.Join([]string{clusterAddress((n.index - 1) / 2).String()}); err != nil {
				failed <- err
			}
		}()
	}
	return nil
}

// memberlistDelegate counts events, and forwards each broadcast once, as Serf does.
type memberlistDelegate struct {
	node  *clusterNode
	queue memberlist.TransmitLimitedQueue
	seen  sync.Map
}

func (d *memberlistDelegate) forward(msg []byte) (fresh bool) {
	if _, seen := d.seen.LoadOrStore(string(msg), true); seen {
		return false
	}
	d.queue.QueueBroadcast(memberlistBroadcast(msg))
	return true
}

func (d *memberlistDelegate) NotifyMsg(msg []byte) {
	if d.forward(msg) {
		d.node.received.Add(1)
	}
}

func (d *memberlistDelegate) GetBroadcasts(overhead, limit int) [][]byte {
	return d.queue.GetBroadcasts(overhead, limit)
}

func (d *memberlistDelegate) NotifyJoin(*memberlist.Node) { d.node.members.Add(1) }

func (d *memberlistDelegate) NotifyLeave(*memberlist.Node) {
	d.node.members.Add(-1)
	d.node.failures.Add(1)
}

func (*memberlistDelegate) NotifyUpdate(*memberlist.Node) {}
func (*memberlistDelegate) NodeMeta(int) []byte           { return nil }
func (*memberlistDelegate) LocalState(bool) []byte        { return nil }
func (*memberlistDelegate) MergeRemoteState([]byte, bool) {}

type memberlistBroadcast string

func (memberlistBroadcast) Invalidates(memberlist.Broadcast) bool { return false }
func (b memberlistBroadcast) Message() []byte                     { return []byte(b) }
func (memberlistBroadcast) Finished()                             {}
