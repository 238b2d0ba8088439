// Package gossip replicates state between peers. It defines the interface between a component that
// holds replicated state and the bus that carries its updates.
//
// A [Map] replicates keys and values, and is not limited by the size of a message:
//
//	services, err := gossip.NewMap(gossip.MapConfig{Bus: router, Channel: "services"})
//	...
//	go services.Run(ctx)
//	go router.Run(ctx)
//	err = services.WaitSync(ctx)
//	...
//	err = services.Set("web", []byte("10.32.0.1:80"), gossip.WhileMember())
//
// Most programs need only these calls, [Map.Get] or [Map.Prefix] to read, and [Map.Watch] to follow
// changes. [Map.SetDefault] writes an initial value that loses to every other write, and [Map.Flush]
// waits until another peer has the local writes.
//
// A [State] replicates one small value of any type that can be merged, such as a [Set]:
//
//	guests, err := gossip.NewState(router, "guests", gossip.Set{}, gossip.DecodeSet, nil)
//	...
//	guests.Change(func(gossip.Set) gossip.Set { return gossip.Set{"alice"} })
//
// A [Topic] sends messages to all other peers:
//
//	chat, err := gossip.OpenTopic(router, "chat", func(from peer.Name, msg []byte) { ... })
//	...
//	err = chat.Publish(ctx, []byte("hello"))
//
// A component that needs more control, such as an address allocator, implements [Receiver] and
// joins a named channel of a [Bus], which returns a [Sender] for that channel.
//
// In production the bus is usually a mesh.Router, or [SoloBus] on a single host. Package gossiptest
// provides a deterministic in-memory bus for tests, and a conformance suite for your own bus
// implementations. [The transport guide] explains how to write one.
//
// # Delivery guarantees
//
// The messages of a [Bus] may be lost, delayed, duplicated and reordered, so merging the same data twice
// or late must be harmless, as it is for a CRDT. Anti-entropy repairs losses: at every gossip interval, and
// whenever a peer becomes reachable, the bus asks each Receiver for its complete state and delivers
// that state to the OnGossip method of a few neighbours, which are the peers that it is directly
// connected to. A large state should implement [DigestData].
//
// If a method of a Receiver or of its Data returns an error or panics, the bus counts and logs the
// fault. It keeps delivering messages on that channel and on all other channels.
//
// [The transport guide]: https://github.com/overweave/overweave/blob/main/docs/guides/transport.md
package gossip

import (
	"context"
	"errors"

	"github.com/overweave/overweave/mesh/peer"
)

var (
	// ErrUnreachable is returned by [Sender.Unicast] if there is no route to the destination, if
	// the next hop is not connected, or if the destination is the local peer.
	ErrUnreachable = errors.New("peer unreachable")
	// ErrChannelTaken is returned by [Bus.Join] if the channel already has a receiver.
	ErrChannelTaken = errors.New("gossip channel taken")
	// ErrRunning is returned by [Bus.Join] if the bus has already started and cannot add channels while
	// it runs. A mesh.Router and the bus of package gossiptest can.
	ErrRunning = errors.New("bus is running")
	// ErrOverloaded means that a peer had no capacity for a call of package rpc, or for a stream or unicast of
	// package mesh: a queue was full, or the caller's time ran out in the queue. Try again later, or
	// try another peer.
	ErrOverloaded = errors.New("peer overloaded")
)

// MaxMessage is the largest payload in bytes. Every bus must carry unicasts, broadcasts and gossip
// of up to this size. It is Weave Net 2.8's limit of 10 MiB, minus room for the header and
// encryption.
const MaxMessage = 10<<20 - 1<<10

// Data is an update that is waiting to be sent on a channel. While a connection is busy, the bus
// merges the pending updates into one, and it encodes the result when the connection is ready.
//
// The same Data may be queued for several connections, so both methods may be called concurrently
// and at any time after the Data was passed to the bus. Encode may take the component's locks and
// call the Bus or the Sender, so the bus must not hold its own locks while it calls Encode.
type Data interface {
	// Encode returns the update as one or more messages. It may encode the component's current
	// state rather than a snapshot. The bus retains the slices but does not modify them. A message
	// longer than [MaxMessage] is dropped and counted as a fault of the channel.
	Encode() [][]byte

	// Merge returns the union of the receiver and other, which belongs to the same channel, without
	// modifying either. [Sender.Broadcast] and [Sender.Gossip] may call Merge, so it must not
	// acquire locks that their callers hold.
	Merge(other Data) Data
}

// Sender sends messages on one channel. It is safe for concurrent use. Its methods never call the
// Receiver or wait for [Data.Encode], so a component may call them while holding its own locks. The
// only callback they make is [Data.Merge].
//
// A Sender may also implement [io.Closer], as the senders of a mesh.Router and of package gossiptest do.
// Close leaves the channel, which can then be joined again. It discards the queued messages in both
// directions, and does not wait for a Receiver method that is running, so such a method may call it.
// Afterwards Unicast fails with [net.ErrClosed], and the other methods do nothing.
//
// The other optional interfaces are [SubscriberSender], [TargetSender] and [QueuedSender]. A type that wraps
// a Sender must forward their methods, because embedding the Sender interface hides them.
type Sender interface {
	// Unicast sends a copy of msg to the OnUnicast method of one peer, via other peers if
	// necessary. It fails with [ErrUnreachable] if the destination is the local peer, is not a
	// member, or has no route. It also fails if msg is longer than [MaxMessage].
	//
	// Unicast does not wait for the message to arrive, but it may block while the path or the
	// remote Receiver is too far behind. If ctx is done first, it returns an error and the message
	// is not sent. A mesh.Router queues 512 KiB for each peer and channel before it blocks. If no
	// room appears within 30 seconds, the call fails, and further calls fail immediately until the
	// receiver has caught up.
	Unicast(ctx context.Context, to peer.Name, msg []byte) error

	// Broadcast sends data to the OnBroadcast method of all other reachable peers on the channel, which may
	// forward it along a spanning tree. It never blocks, and does nothing if data is nil. If the channel's
	// state is a [DigestData], a peer that has just joined the channel may miss data until it has fetched
	// that state, or get data from a few seconds before it joined.
	Broadcast(data Data)

	// Gossip sends data to the OnGossip method of a few random neighbours, each of which forwards
	// the part that it had not seen before. It never blocks, and does nothing if data is nil. If
	// the channel's state is a [DigestData], that state must already include data.
	Gossip(data Data)
}

// Receiver handles the messages of one channel. The bus calls its methods one at a time from a
// goroutine dedicated to the channel. A Receiver that blocks therefore delays only its own channel,
// and further messages are dropped once the channel's queue is full; a mesh.Router slows the senders
// of unicasts down instead. Payloads are untrusted. The Receiver may retain them.
//
// The methods may call the Bus and the Sender, so the bus must not hold its own locks while it
// calls them. If a method returns non-nil Data, the bus forwards that data to the peers that still
// need it.
type Receiver interface {
	// OnUnicast handles a message addressed to the local peer.
	OnUnicast(from peer.Name, msg []byte) error

	// OnBroadcast merges a broadcast that originated at the peer from. It must return all of the
	// received data, even if the data is not new, because peers further down the tree may not have
	// it yet.
	OnBroadcast(from peer.Name, msg []byte) (Data, error)

	// OnGossip merges a message from a neighbour. It must return only the data that was new;
	// otherwise the data would circulate forever.
	OnGossip(msg []byte) (Data, error)

	// OnPeerGone is called after a peer has left the mesh or has failed, once [Bus.Member] no
	// longer finds it. Implement [JoinReceiver] to be notified of new peers as well.
	OnPeerGone(name peer.Name)

	// State returns the complete state, or nil if the state is empty. It must return quickly.
	State() Data
}

// Bus carries gossip channels and tracks the members of the mesh. It is safe for concurrent use.
// Self, Member and Members never block and never call a Receiver, so a component may call them
// while holding its own locks.
//
// Components use membership as their failure detector, so a bus must remove a peer that has stopped
// responding. It must notify every Receiver of such a peer, and every [JoinReceiver] of a new peer.
// A bus should also implement [SizedBus]. Otherwise a peer that has not connected yet cannot be
// told from a peer that is alone.
type Bus interface {
	// Join registers r as the receiver for a channel and returns the channel's sender. It fails
	// with [ErrChannelTaken] if the channel already has a receiver. It also fails if r is nil. The
	// bus does not call r before the bus has started.
	//
	// A bus that has started either fails with [ErrRunning], or treats the channel as if the local
	// peer had just connected: it reports the existing members, and exchanges states with the
	// neighbours. It may then call r from another goroutine before the caller has stored the Sender,
	// so hold the lock that guards the Sender while you call Join.
	Join(channel string, r Receiver) (Sender, error)

	// Self returns the local peer.
	Self() Member

	// Member looks up a peer, including the local peer, by name. The result ok is false if the peer
	// is not in the mesh.
	Member(name peer.Name) (m Member, ok bool)

	// Members returns all peers in the mesh, including the local peer, sorted by name.
	Members() []Member
}

// Member describes a peer in the mesh.
//
// A peer should get a new UID every time it starts, for example from [peer.NewUID]. If the UID is
// zero or never changes, other peers cannot detect a restart that is faster than failure detection,
// and they keep the [WhileMember] entries of the previous run.
type Member struct {
	Name     peer.Name // unique in the mesh
	UID      peer.UID  // identifies one run of the peer; zero if the peer is known only by name
	Nickname string    // human-readable name; may be empty
	Leaf     bool      // the peer has a slow or metered link, and should be spared work for other peers
}
