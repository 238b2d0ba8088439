package overlay

import (
	"net/netip"
	"time"

	"github.com/overweave/overweave/mesh/peer"
)

// Overlay is a way of carrying frames between two connected peers, such as sleeve. It must be safe
// for concurrent use.
//
// An overlay may also implement [PortedOverlay], [SessionOverlay], [FallbackOverlay], [LoopingOverlay],
// [GuardedOverlay] and vswitch.DatapathOverlay.
type Overlay interface {
	// Name returns the overlay's name in the handshake. The name must contain no spaces, be the
	// same on all peers, and never be reused for another protocol.
	Name() string

	// Prepare creates the local end of a link. The link may receive, but must not send before [Link.Confirm],
	// because the connection may be a duplicate. An error means that the connection cannot use this overlay.
	Prepare(p Params) (Link, error)
}

// Params tells an overlay about the mesh connection for which it prepares a link. The fields do not
// change, and the functions are safe for concurrent use. A mesh.Router and its switch fill them in; a
// program without a mesh should use sleeve's Connect instead.
type Params struct {
	// Self and Remote are the names of the local peer and the remote peer.
	Self, Remote peer.Name
	// Local and RemoteAddr are the ends of the TCP connection. For an outbound connection,
	// RemoteAddr is the peer's listening address, from which an overlay may derive its own ports.
	// For an inbound connection, its port is ephemeral.
	Local, RemoteAddr netip.AddrPort
	// Outbound is true at the end that dialled the connection, and must be false at the other end.
	// Overlays use it to give the two directions different keys or nonces.
	Outbound bool
	// ConnUID identifies the connection, so that datagrams can be assigned to it. It is the same at both ends.
	ConnUID uint64
	// Key is the session key of the connection, or nil if frames are not encrypted. An overlay that cannot
	// encrypt must return an error from Prepare if Key is set. The switch refuses a link that was given a
	// key, unless the link reports [LinkStatus.Encrypted] as soon as Prepare has returned.
	//
	// WARNING: every connection needs a new key from a key exchange, such as package crypto/pake. Never
	// use a configured key or a hash of a password. A link starts its nonces at zero, so two links with
	// one key produce the same key stream, which lets an attacker read and forge frames. A new ConnUID
	// does not prevent that. Package sleeve refuses a key that it has used recently, but it cannot
	// remember keys across a restart.
	Key *[32]byte
	// Features holds the remote peer's handshake features. It is never nil, and must not be
	// modified.
	Features map[string]string
	// FastFailover is true if both peers support fast failover. A link may then probe its path many
	// times a second, and should implement [ProbedLink].
	FastFailover bool
	// HasFallback is true if the connection has a [FallbackLink], which keeps it useful even if this link
	// never works. The link should then keep trying instead of reporting Failed.
	HasFallback bool

	// SendControl queues a message for [Link.Control] at the other end. The tag is a message type that the
	// overlay defines. Messages travel over the mesh connection and arrive in order, or the connection closes.
	SendControl func(tag byte, payload []byte) error
	// SendBulk is like SendControl, but the message waits until all other messages of the connection have
	// been sent, and is dropped if too many are waiting. It is nil if the connection cannot do that.
	SendBulk func(tag byte, payload []byte)
	// Report reports a change in the state of a confirmed link. It may be called from any
	// goroutine, but not from within a method of the Link, nor while holding a lock that those
	// methods take.
	Report func(Event)
	// Receive handles received frames, and replies that the link itself generates, such as ICMP
	// errors. It does not retain the frames. It may be called concurrently and from within Send. It
	// may in turn call Send, so the caller must hold no locks.
	Receive func([]Frame)
	// HasAlternative reports whether frames can reach the remote peer without this link. A link that
	// has been flapping should stay on hold only while that is so. It may be nil.
	HasAlternative func() bool
	// IdleInterval returns the shortest time between two probes while the link carries no frames. The
	// result is zero unless either peer is a leaf, the mesh is too large to connect every pair of peers, or
	// the connection has a tunnel of package fastdp. If the result is positive but below the link's own interval,
	// probing that often lets the mesh notice a dead peer sooner. A [ProbedLink] calls the function before each
	// probe, and may hold its own lock while it does. busy reports whether the link has sent unicast frames
	// recently. IdleInterval may be nil.
	IdleInterval func(busy bool) time.Duration
	// ReportLoss reports that the link has begun or ceased to lose a large share of its probes. A sparse mesh
	// then keeps broadcasts and relayed frames off the link. The rules for Report apply. It may be nil.
	ReportLoss func(lossy bool)
}

// Event is a change of the state of a link.
type Event struct {
	Kind EventKind
	Err  error // the cause of Failed, OnHold or Down
	// Fallback is true in a Down event if the connection's [FallbackLink] works. Down is reported again
	// whenever that changes.
	Fallback bool
}

// EventKind is the new state of a link.
type EventKind uint8

const (
	// Established means that the remote peer has confirmed that it receives our frames. It is reported once.
	Established EventKind = iota + 1
	// OnHold means that the link does not work at the moment. It is kept, and may recover.
	OnHold
	// Healthy means that a link on hold works again.
	Healthy
	// Failed means that the link cannot recover, and has to be closed. There are no further reports.
	Failed
	// Down means that no link of a connection works, although one may recover. Links do not report it.
	Down
	// Up means that a connection has a working link again, or that its link has moved to other
	// addresses. Links do not report it.
	Up
)

// Link is the local end of an overlay's data path to one peer. It lasts as long as the mesh connection
// to that peer, and must be safe for concurrent use.
//
// A link may also implement [SegmentedLink], [ProbedLink], [RekeyedLink], [DatapathLink], [FallbackLink]
// and [Pacing].
type Link interface {
	// Confirm allows the link to send. It is called at most once, and does not block. After Close it has no effect.
	Confirm()

	// Send sends frames to the remote peer on a best-effort basis, and counts the frames that it
	// drops. It must not retain the frames. It may block on a socket, but not on the remote peer.
	// It drops all frames before Confirm and after Close.
	Send(frames []Frame)

	// Control handles a control message from the link at the other end. The payload is untrusted,
	// and must not be retained. Control must not block.
	Control(tag byte, payload []byte)

	// Status returns the state of the link.
	Status() LinkStatus

	// Close closes the link and waits for its goroutines to exit. [Params.Report] and [Params.Receive]
	// are not called afterwards, and Close must not be called from within them. It is idempotent.
	Close()
}

// LinkStatus is a snapshot of a link.
type LinkStatus struct {
	Overlay     string         `json:"overlay"`
	Encrypted   bool           `json:"encrypted"` // the link sends and accepts only encrypted frames
	Established bool           `json:"established"`
	MTU         int            `json:"mtu"` // largest inner IP packet in bytes, 0 while unknown
	MTUFrom     MTUSource      `json:"mtu_from,omitempty"`
	Remote      netip.AddrPort `json:"remote,omitzero"`  // the destination of datagrams; zero while unknown
	Reason      string         `json:"reason,omitempty"` // why it is on hold, has failed or is degraded
	Next        time.Time      `json:"next,omitzero"`    // the next attempt of a link on hold, if known
	Cipher      string         `json:"cipher,omitempty"` // empty unless the overlay supports several ciphers
	RTT         time.Duration  `json:"rtt,omitzero"`     // of the last probe, in nanoseconds; zero if not known
	Sent        Counter        `json:"sent"`
	Received    Counter        `json:"received"`
	// HeldDown is true while a link that has failed answers probes again, but stays on hold to prevent flapping.
	HeldDown bool `json:"held_down,omitempty"`
	// Fallback is true for a [FallbackLink].
	Fallback bool `json:"fallback,omitempty"`
	// Observed is the address from which the remote peer receives this peer's datagrams. It differs from
	// the local address behind NAT, and is zero if the peer has not reported it.
	Observed netip.AddrPort `json:"observed,omitzero"`
	// Lost counts the datagrams from the remote peer that did not arrive. Only sleeve2 counts them.
	Lost uint64 `json:"lost,omitempty"`
	// KernelPath is how a kernel link without Open vSwitch forwards unicast: "bridge", "ebpf" for
	// the shortcut past the bridge, or "ebpf-direct" if tunnel packets also bypass the host's IP stack.
	// With "ebpf-encap" only sent packets bypass the stack, and with "ebpf-decap" only received packets.
	KernelPath string `json:"kernel_path,omitempty"`
	// KernelPathReason names the first rule or setting that keeps an eBPF path from being "ebpf-direct".
	KernelPathReason string `json:"kernel_path_reason,omitempty"`
	// Offloads maps each offload that the overlay supports to "in use", or to the reason why it is not used.
	Offloads map[string]string `json:"offloads,omitempty"`
	// Drops counts dropped frames and datagrams, by reason.
	Drops map[string]uint64 `json:"drops,omitempty"`
	// Queue counts the congestion signals for the frames that were received over this link.
	Queue QueueStatus `json:"queue,omitzero"`
}

// QueueStatus counts the congestion signals of a fair queue, in which frames wait when they arrive faster
// than this host can forward them. The signals make bulk flows slow down, and do not indicate a
// fault. A GSO frame counts as one frame.
type QueueStatus struct {
	Marked    uint64 `json:"marked"`    // frames that got an ECN mark because their flow had a persistent backlog
	Dropped   uint64 `json:"dropped"`   // frames that were dropped instead, because they did not support ECN
	Overflows uint64 `json:"overflows"` // frames of the largest flow that were dropped because the queue was full
}

// MTUSource is how an MTU was determined.
type MTUSource string

const (
	// MTUProbed means that the remote peer has confirmed a datagram of that size.
	MTUProbed MTUSource = "probed"
	// MTUFromSystem means that the value is the operating system's path MTU, which no probe has verified.
	MTUFromSystem MTUSource = "system"
	// MTUAssumed means that no larger probe was answered, so the minimum MTU of any path is assumed.
	MTUAssumed MTUSource = "assumed"
)

// Counter counts frames and their bytes, Ethernet header included.
type Counter struct {
	Frames uint64 `json:"frames"`
	Bytes  uint64 `json:"bytes"`
}

// Port is where frames enter and leave this host: a TAP device, a packet socket, or an in-memory port.
//
// Only one goroutine may read, but writes may be concurrent. A read returns as soon as a frame is available.
//
// A port may also implement [SegmentedPort], [QueuedPort], [LendingPort], [FairPort] and
// [RequeuingPort].
type Port interface {
	// Name is the name of the device, for status reports.
	Name() string

	// Read waits for frames, stores one frame in each of bufs and its length in sizes, and returns
	// the number of frames, which is at least one if err is nil. bufs and sizes have the same
	// length. A frame that is longer than its buffer is dropped and counted rather than truncated.
	// After Close, the error wraps [net.ErrClosed].
	Read(bufs [][]byte, sizes []int) (int, error)

	// Write sends frames to the host, and must not retain them. Frames that the host does not
	// accept are dropped. After an error, the port is unusable.
	Write(frames [][]byte) error

	// MTU is the current MTU of the device, in bytes.
	MTU() int

	// Close unblocks Read, and releases the device. It is idempotent.
	Close() error
}

// Routes is an immutable snapshot of the routes between peers. Each change of the topology or of
// the short IDs (the 12-bit peer numbers in kernel tunnels) produces a new snapshot.
//
// Routes may also implement [MeasuredRoutes] and [MeshRoutes].
type Routes interface {
	// NextHop returns the next hop to dst; ok is false if dst is this peer or unreachable.
	NextHop(dst peer.Name) (hop peer.Name, ok bool)

	// Flood returns our next hops in the broadcast tree of src. The caller must not change the result.
	Flood(src peer.Name) []peer.Name

	// FloodHop returns the member of Flood(src) that leads to dst in the broadcast tree of src. ok
	// is false if the tree does not reach dst via this peer.
	FloodHop(src, dst peer.Name) (hop peer.Name, ok bool)

	// Peers returns the reachable peers, this one included, in no particular order. The caller must not change the result.
	Peers() []peer.Name

	// ShortID returns the short ID of a peer; ok is false if the peer has no short ID.
	ShortID(name peer.Name) (id peer.ShortID, ok bool)

	// Named returns the owner of a short ID; ok is false if no peer owns the ID.
	Named(id peer.ShortID) (name peer.Name, ok bool)
}
