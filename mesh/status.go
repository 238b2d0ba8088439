package mesh

import (
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// Status is a snapshot of a router.
type Status struct {
	Name           peer.Name      `json:"name"`
	Nickname       string         `json:"nickname"`
	UID            peer.UID       `json:"uid,string"`
	ShortID        peer.ShortID   `json:"short_id"`
	Listen         netip.AddrPort `json:"listen,omitzero"`
	MinProtocol    int            `json:"min_protocol"`
	MaxProtocol    int            `json:"max_protocol"`
	Encryption     bool           `json:"encryption"` // a password is set
	Discovery      bool           `json:"discovery"`
	ConnLimit      int            `json:"conn_limit"` // negative: none
	TrustedSubnets []netip.Prefix `json:"trusted_subnets"`
	// Problems are errors of the router as a whole: Run was not called, or has returned an error, or the data plane is not
	// running or listens on another port. Errors of single connections are in Targets and Ended. All three stay after Run has
	// returned.
	Problems []string `json:"problems,omitempty"`

	Peers           []PeerStatus     `json:"peers"`
	Connections     []ConnStatus     `json:"connections"`
	Ended           []EndedStatus    `json:"ended"`               // recently ended connections, last one first
	Clones          []CloneStatus    `json:"clones"`              // other runs with our name (duplicate peer name), last one first
	Conflicts       []NameConflict   `json:"conflicts,omitempty"` // duplicate peer names anywhere in the mesh
	Targets         []TargetStatus   `json:"targets"`
	UnicastRoutes   []UnicastRoute   `json:"unicast_routes"`   // of the data plane
	BroadcastRoutes []BroadcastRoute `json:"broadcast_routes"` // of the data plane, those computed so far
	Channels        []ChannelStatus  `json:"channels"`         // those joined, and "topology"

	Terminations uint64 `json:"terminations"` // connections and attempts that have ended
	Refused      uint64 `json:"refused"`      // inbound connections beyond the limits
	UnknownTags  uint64 `json:"unknown_tags"` // messages with an unknown tag
	Unrouted     uint64 `json:"unrouted"`     // unicasts that could not be relayed for want of a route
	Unrelayed    uint64 `json:"unrelayed"`    // messages of channels not joined here that were dropped for want of room
}

// PeerStatus is a peer in the topology.
type PeerStatus struct {
	Name        peer.Name        `json:"name"`
	Nickname    string           `json:"nickname"`
	UID         peer.UID         `json:"uid,string"` // 0 while only the name is known
	ShortID     peer.ShortID     `json:"short_id"`
	HasShortID  bool             `json:"has_short_id"`
	Version     uint64           `json:"version"`
	Connections []PeerConnection `json:"connections"`
}

// PeerConnection is a connection as one of its ends reports it.
type PeerConnection struct {
	Name        peer.Name `json:"name"`
	Nickname    string    `json:"nickname"`
	Address     string    `json:"address"`
	Outbound    bool      `json:"outbound"`
	Established bool      `json:"established"`
}

// ConnStatus is a connection of this peer.
type ConnStatus struct {
	Address  netip.AddrPort `json:"address"`
	Outbound bool           `json:"outbound"`
	// State tells how frames reach the peer:
	//   - "established": directly.
	//   - "pending": the direct path has not worked yet.
	//   - "relayed": the direct path has failed, and frames are sent to Via instead.
	//   - "unreachable": the direct path has failed, and there is no other.
	State       string    `json:"state"`
	Reason      string    `json:"reason,omitempty"` // why the direct path has failed
	Via         peer.Name `json:"via,omitzero"`     // the next hop of frames, if that is another peer
	ViaNickname string    `json:"via_nickname,omitempty"`
	Name        peer.Name `json:"name"`
	Nickname    string    `json:"nickname"`
	Protocol    int       `json:"protocol"`
	Sealed      bool      `json:"sealed"`    // the mesh connection is encrypted
	Encrypted   bool      `json:"encrypted"` // frames are encrypted: there is a password, and the ends do not both trust the address
	Deltas      bool      `json:"deltas"`    // both ends support topology deltas
	Since       time.Time `json:"since"`
	// RTT is the last round-trip time, at most some 30 s old; zero if the other end runs Weave Net, which does not support
	// the measurement.
	RTT      time.Duration `json:"rtt_ns"`
	Sent     uint64        `json:"sent_bytes"`
	Received uint64        `json:"received_bytes"`
	Dropped  uint64        `json:"dropped"` // messages that were dropped because the queue was full
	Queue    int           `json:"queue"`   // messages that wait

	Link  overlay.LinkStatus   `json:"link,omitzero"`   // the one in use
	Links []overlay.LinkStatus `json:"links,omitempty"` // of all overlays in common
}

// EndedStatus is a connection that has ended.
type EndedStatus struct {
	Address  netip.AddrPort `json:"address"`
	Outbound bool           `json:"outbound"`
	Name     peer.Name      `json:"name"` // zero if the handshake did not get that far
	Reason   string         `json:"reason"`
	At       time.Time      `json:"at"`

	// Err is the reason as an error, for errors.Is with ErrPassword, ErrNameTaken and others.
	Err error `json:"-"`
}

// CloneStatus is another run with our name that gossip reports. If Heard stays small, it is a previous run that some peer has
// not dropped yet. If Heard keeps rising, there is another running peer with our name (duplicate peer name): both announce
// ever newer versions.
type CloneStatus struct {
	UID   peer.UID  `json:"uid,string"`
	Via   peer.Name `json:"via"`   // the neighbour that has reported it last
	Heard int       `json:"heard"` // how often its version was higher than ours
	Last  time.Time `json:"last"`
	// Address is the address of that run by the list of another peer, as "ip:port"; empty if none lists it.
	Address string `json:"address,omitempty"`
	// Reason has both addresses, once it is certain that there are two peers.
	Reason string `json:"reason,omitempty"`

	// Err is the reason as an error, which wraps ErrNameTaken.
	Err error `json:"-"`
}

// TargetStatus is an address to dial.
type TargetStatus struct {
	Address string    `json:"address"`
	Direct  bool      `json:"direct"` // given by the operator; otherwise learned from the mesh
	State   string    `json:"state"`  // "waiting", "attempting", "connected", "suspended"; "never" if it leads to no other peer
	Reason  string    `json:"reason,omitempty"`
	Next    time.Time `json:"next,omitzero"` // next attempt

	// Err is the reason as an error, for errors.Is with ErrPassword, ErrNameTaken and others.
	Err error `json:"-"`
}

// UnicastRoute is the next hop to a peer. For this peer, Via is zero.
type UnicastRoute struct {
	Dest peer.Name `json:"dest"`
	Via  peer.Name `json:"via"`
}

// BroadcastRoute has the neighbours to which broadcast frames of a peer are forwarded.
type BroadcastRoute struct {
	Source peer.Name   `json:"source"`
	Via    []peer.Name `json:"via"`
}

// ChannelStatus has the counters of a gossip channel. Those of "topology" are for topology updates, where Dropped counts
// peers, or updates of them, for which there was no room.
type ChannelStatus struct {
	Name          string `json:"name"`
	Received      uint64 `json:"received"`
	ReceivedBytes uint64 `json:"received_bytes"`
	Sent          uint64 `json:"sent"`
	SentBytes     uint64 `json:"sent_bytes"`
	Dropped       uint64 `json:"dropped"`
	Queue         int    `json:"queue"` // messages that wait for the receiver
	Faults        uint64 `json:"faults"`
	LastFault     string `json:"last_fault,omitempty"`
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
