package mesh

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Status is a snapshot of a router. The caller owns its contents.
type Status struct {
	Name           peer.Name      `json:"name"`
	Nickname       string         `json:"nickname"`
	UID            peer.UID       `json:"uid,string"`
	ShortID        peer.ShortID   `json:"short_id"`
	Listen         netip.AddrPort `json:"listen,omitzero"`
	MinProtocol    int            `json:"min_protocol"`
	MaxProtocol    int            `json:"max_protocol"`
	Encryption     bool           `json:"encryption"`             // a password is set
	MinSecurity    Security       `json:"min_security,omitempty"` // empty if no password is set
	Discovery      bool           `json:"discovery"`
	ConnLimit      int            `json:"conn_limit"`       // negative if there is no limit
	Sparse         bool           `json:"sparse,omitempty"` // the mesh exceeds Config.FullMesh
	TrustedSubnets []netip.Prefix `json:"trusted_subnets"`
	// Problems lists errors that affect the whole router: Run was not called or has failed, this peer
	// is a duplicate, or the data plane is not running or is misconfigured. Errors of
	// individual connections are in Targets and Ended. All three fields remain available after Run has
	// returned.
	Problems []string `json:"problems,omitempty"`

	Peers           []PeerStatus     `json:"peers"`
	Connections     []ConnStatus     `json:"connections"`
	Ended           []EndedStatus    `json:"ended"`               // recently ended connections, newest first
	Clones          []CloneStatus    `json:"clones"`              // other instances with this peer's name, newest first
	Conflicts       []NameConflict   `json:"conflicts,omitempty"` // duplicate peer names anywhere in the mesh
	Targets         []TargetStatus   `json:"targets"`
	UnicastRoutes   []UnicastRoute   `json:"unicast_routes"`   // for frames
	BroadcastRoutes []BroadcastRoute `json:"broadcast_routes"` // for frames; computed on demand
	Channels        []ChannelStatus  `json:"channels"`         // the joined channels and "topology"

	// LivePeers counts the peers that [Router.Peers] lists, including this peer. FailedPeers counts the
	// peers that have been reported as failed, but are still in the topology.
	LivePeers   int `json:"live_peers"`
	FailedPeers int `json:"failed_peers"`

	Streams StreamStatus `json:"streams"`

	Terminations uint64 `json:"terminations"` // closed connections and failed attempts to connect
	Refused      uint64 `json:"refused"`      // inbound connections that were closed because of a limit
	UnknownTags  uint64 `json:"unknown_tags"` // received messages of an unknown type
	Unrouted     uint64 `json:"unrouted"`     // unicasts that were dropped because there was no route
	Unrelayed    uint64 `json:"unrelayed"`    // messages on channels that this peer only relays, dropped because of a limit
}

// PeerStatus describes a peer in the topology.
type PeerStatus struct {
	Name        peer.Name        `json:"name"`
	Nickname    string           `json:"nickname"`
	UID         peer.UID         `json:"uid,string"` // 0 while only the name is known
	ShortID     peer.ShortID     `json:"short_id"`
	HasShortID  bool             `json:"has_short_id"`
	Version     uint64           `json:"version"` // increases whenever the peer changes its topology entry
	Connections []PeerConnection `json:"connections"`
	// Leaf reports that the peer has set Config.Leaf. A leaf lists its standby connection as not
	// established, although that connection works.
	Leaf bool `json:"leaf,omitempty"`
}

// PeerConnection describes a connection as one of its ends reports it.
type PeerConnection struct {
	Name        peer.Name `json:"name"`
	Nickname    string    `json:"nickname"`
	Address     string    `json:"address"`
	Outbound    bool      `json:"outbound"`
	Established bool      `json:"established"`
}

// ConnStatus describes one of this peer's connections.
type ConnStatus struct {
	Address  netip.AddrPort `json:"address"`
	Outbound bool           `json:"outbound"`
	// State tells how frames reach the peer:
	//   - "established": the direct path works. Frames take it, unless the relay Via is much better.
	//   - "pending": the direct path has not worked yet.
	//   - "relayed": the direct path has failed, and frames are sent to Via instead.
	//   - "tcp": the direct path has failed and there is no relay, so frames use the connection itself.
	//   - "unreachable": the direct path has failed, and there is no alternative.
	State       string    `json:"state"`
	Reason      string    `json:"reason,omitempty"` // why the direct path has failed
	Via         peer.Name `json:"via,omitzero"`     // the next hop of frames, if that is another peer
	ViaNickname string    `json:"via_nickname,omitempty"`
	Name        peer.Name `json:"name" metric:"label=peer"`
	Nickname    string    `json:"nickname"`
	Protocol    int       `json:"protocol"`
	Sealed      bool      `json:"sealed"`    // the mesh connection is encrypted
	Encrypted   bool      `json:"encrypted"` // frames are encrypted; see Config.TrustedSubnets
	Deltas      bool      `json:"deltas"`    // both ends use the protocol extensions; see Config.NoDeltas
	Since       time.Time `json:"since"`

	Security Security `json:"security,omitempty"` // the kind of handshake
	Identity peer.Key `json:"identity,omitzero"`  // the peer's authenticated key; only with SecurityPAKE
	Rekeys   uint64   `json:"rekeys,omitempty"`   // how often the keys were replaced after a password change

	// RTT is the latest round-trip time, measured about every 30 seconds. It is zero if the other end
	// runs Weave Net, which does not support the measurement. [Router.Ping] measures it on demand.
	RTT      time.Duration `json:"rtt_ns"`
	Sent     uint64        `json:"sent_bytes"`
	Received uint64        `json:"received_bytes"`
	Dropped  uint64        `json:"dropped"` // messages that were dropped because the queue was full
	Queue    int           `json:"queue"`   // messages waiting to be sent

	Link  overlay.LinkStatus   `json:"link,omitzero"`   // the link in use
	Links []overlay.LinkStatus `json:"links,omitempty"` // one for each overlay that both ends support
}

// EndedStatus describes a connection that was closed, or whose handshake failed.
type EndedStatus struct {
	Address  netip.AddrPort `json:"address"`
	Outbound bool           `json:"outbound"`
	Name     peer.Name      `json:"name"` // zero if the handshake failed
	Reason   string         `json:"reason"`
	At       time.Time      `json:"at"`

	// Err is Reason as an error. Use errors.Is to test for ErrPassword, ErrNameTaken and so on.
	Err error `json:"-"`
}

// CloneStatus describes a topology entry that has this peer's name but a different UID. If Heard
// stays below 3, the entry is left over from before a restart. If Heard keeps rising, another
// running peer has the same name, and each keeps overtaking the other's version. See also
// [NameConflict].
type CloneStatus struct {
	UID   peer.UID  `json:"uid,string"`
	Via   peer.Name `json:"via"`   // the neighbour that reported it last
	Heard int       `json:"heard"` // how often its version exceeded this peer's version
	Last  time.Time `json:"last"`
	// Address is the other instance's "ip:port", or empty if no peer lists it.
	Address string `json:"address,omitempty"`
	// Reason names both addresses. It is set once the other instance is known to be running.
	Reason string `json:"reason,omitempty"`

	// Err is Reason as an error. It wraps ErrNameTaken.
	Err error `json:"-"`
}

// ErrNoPassword is the case of [ErrPassword] in which this peer has a password and the other end has
// no password. [SecurityNone] lets such peers connect.
var ErrNoPassword = wire.ErrNoPassword

// TargetStatus describes an address that the router dials.
type TargetStatus struct {
	Address string `json:"address"`
	// Nickname is set for a target that names its host; see [CheckTarget]. Address is then the preferred
	// address, and the other fields describe both addresses.
	Nickname string `json:"nickname,omitempty"`
	Direct   bool   `json:"direct"` // configured rather than discovered
	// State is one of:
	//   - "waiting": the router will dial the address at Next.
	//   - "attempting": the router is dialling it.
	//   - "connected": the attempt has succeeded.
	//   - "suspended": the router currently needs no connection to it, for example because the peer
	//     has dialled this router. Reason may still describe an earlier failure.
	//   - "never": the peer at the address has this peer's name, so it is not dialled again.
	State  string    `json:"state"`
	Reason string    `json:"reason,omitempty"` // why the last attempt or connection failed
	Next   time.Time `json:"next,omitzero"`    // next attempt
	Self   bool      `json:"self,omitempty"`   // the address leads to this very router

	// Refused reports that the last attempt has reached a peer, but that the two ends cannot work
	// together, for example because their passwords differ. Waiting does not help then.
	Refused bool `json:"refused,omitempty"`

	// Err is Reason as an error. Use errors.Is to test for ErrPassword, ErrNameTaken and so on.
	Err error `json:"-"`
}

// UnicastRoute gives the next hop for frames to a peer. Via is zero for this peer itself.
type UnicastRoute struct {
	Dest peer.Name `json:"dest"`
	Via  peer.Name `json:"via"`
}

// BroadcastRoute lists the neighbours to which broadcast frames from Source are forwarded.
type BroadcastRoute struct {
	Source peer.Name   `json:"source"`
	Via    []peer.Name `json:"via"`
}

// ChannelStatus holds the counters of a gossip channel. The channel "topology" counts topology
// updates, and its Dropped field counts entries that exceeded the limits of the topology.
type ChannelStatus struct {
	Name          string `json:"name" metric:"label=channel"`
	Received      uint64 `json:"received"`
	ReceivedBytes uint64 `json:"received_bytes"`
	Sent          uint64 `json:"sent"`
	SentBytes     uint64 `json:"sent_bytes"`
	Dropped       uint64 `json:"dropped"` // messages and membership changes dropped from a full queue, or missed by a topic
	Queue         int    `json:"queue"`   // messages waiting for the receiver
	Faults        uint64 `json:"faults"`  // calls of the receiver that failed or panicked
	LastFault     string `json:"last_fault,omitempty"`
}

// StreamStatus holds the totals of a router's streams, including the streams that carry unicasts.
type StreamStatus struct {
	Open          int `json:"open"`
	Backlog       int `json:"backlog"`        // open streams that wait for Accept
	ReservedBytes int `json:"reserved_bytes"` // buffer space beyond the streams' initial buffers; at most 128 MiB

	Dialed   uint64 `json:"dialed"`   // streams that this peer has opened
	Accepted uint64 `json:"accepted"` // streams that other peers have opened
	Refused  uint64 `json:"refused"`  // incoming streams that found no listener or exceeded a limit
	Failed   uint64 `json:"failed"`   // streams that were cut short by a reset, a timeout or a lost route

	SentBytes     uint64 `json:"sent_bytes"` // without retransmissions
	ReceivedBytes uint64 `json:"received_bytes"`
	Retransmitted uint64 `json:"retransmitted"` // segments
}

// A NameConflict describes two running peers that have the same name, typically because a machine was
// cloned together with its state. The original keeps its connections, and the duplicate is refused.
//
// Every peer lists a conflict for ten minutes after it was last reported. The duplicate lists it for
// as long as it runs, and can recognize itself by its UID.
type NameConflict struct {
	Name      peer.Name    `json:"name"`
	Original  PeerInstance `json:"original"`
	Duplicate PeerInstance `json:"duplicate"`
	Last      time.Time    `json:"last"` // when the conflict was last reported
}

func (c NameConflict) users() string {
	return fmt.Sprintf("%s is used by %s and by %s", c.Name, c.Original.describe(), c.Duplicate.describe())
}

// A PeerInstance is one of the processes in a [NameConflict].
type PeerInstance struct {
	UID      peer.UID `json:"uid,string"`
	Nickname string   `json:"nickname"`
	Address  string   `json:"address"` // "ip:port"
}

func (i PeerInstance) describe() string {
	if i.Nickname == "" {
		return "the peer at " + i.Address
	}
	return fmt.Sprintf("%q at %s", i.Nickname, i.Address)
}
