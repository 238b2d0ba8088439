package mesh

import (
	"cmp"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/mesh/internal/dial"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/topology"
	"github.com/overweave/overweave/mesh/internal/transport"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
)

const (
	// DefaultPort is the default for Config.DefaultPort.
	DefaultPort = 6783
	// DefaultConnLimit is the default for Config.ConnLimit.
	DefaultConnLimit = 200

	defaultFullMesh       = 32
	defaultFailureTimeout = 5 * time.Second
	// The heartbeats for this timeout are 18 s apart, which also keeps a NAT's TCP mapping alive.
	leafFailureTimeout    = time.Minute
	defaultGossipInterval = 30 * time.Second
)

// Config configures a [Router]. Either Name or Store is required, and so is either Password or Plaintext.
// [New] makes a copy of the Config.
type Config struct {
	// Name identifies this peer and must be unique in the mesh. If it is zero, the router uses the name
	// in Store, which is random at the first start. [Router.Self] returns it.
	Name peer.Name
	// Store keeps the router's state from one run to the next; see package mesh/state. With a Store, a
	// restarted peer has the same name, identity key and short ID. It also remembers the addresses of the
	// other members, and dials them if its targets are unreachable. A different Name replaces the stored
	// name, and gets a new identity key.
	//
	// [New] fails if it cannot load or save the identity. All other records are written in the
	// background, and their errors are only logged. Keep the Store open until [Router.Run] has returned.
	Store record.Store
	// UID distinguishes this process from earlier processes with the same name. If it is zero, a random
	// UID is used.
	UID peer.UID
	// Nickname is a name for humans, such as the host name. It may be empty, and is limited to 255
	// bytes.
	Nickname string
	// Meta is the initial metadata of this peer, such as a role or a version. It may hold any bytes, up
	// to 512. See [Router.SetMeta].
	Meta string
	// FailureTimeout is how long this peer may be frozen or cut off before the other peers report
	// [PeerFailed]. Pauses of less than half that time go unreported. Zero means 5 seconds; other values
	// must be between 100 milliseconds and an hour. If it is negative, this peer is reported only after
	// its connections have timed out, as Weave Net peers are.
	FailureTimeout time.Duration
	// Listen is the address and TCP port to listen on. Port 0 picks a free port, and an unspecified
	// address such as [::] means all addresses. A specific address is also used as the source of
	// outgoing connections. If Listen is the zero value, the router does not listen. (This differs from
	// sleeve.Listen, where the zero value means all addresses.)
	Listen netip.AddrPort
	// Listener is an existing listener to use, for programs that need to know early whether the port is
	// free. Run closes it. Listen defaults to its address.
	//
	// Open the listener with Multipath TCP disabled (see [net.ListenConfig.SetMultipathTCP]). Otherwise
	// the router may be unable to limit the segment size, and connections from Weave Net can stall
	// on paths that drop large packets silently.
	Listener net.Listener
	// Advertise is the address at which other peers should dial this peer, for example the published port
	// of a container. It is also the only address in [Peer.Addrs]. Port 0 means the listening port. By
	// default, peers dial the address from which this peer's connections come, and fall back to its
	// local addresses. Weave Net ignores this setting.
	Advertise netip.AddrPort
	// Password is the shared secret of the mesh, which authenticates the peers and encrypts their traffic.
	// Use a random password, such as the result of [crypto/rand.Text].
	Password []byte
	// Passwords lists further passwords to accept, for example during a rotation. Together with
	// Password there may be up to 8. When dialling, the router tries Password first, and then these
	// passwords in order. See [Router.SetPasswords].
	Passwords [][]byte
	// Plaintext must be set to run without a password, except on an [InMemoryNetwork]. Any host
	// that reaches this peer can then join the mesh and read its traffic.
	Plaintext bool
	// AllowWeakPassword accepts a password that looks like a placeholder, such as "${PASSWORD}", for a
	// mesh that still has to be rotated to a real password.
	AllowWeakPassword bool
	// MinSecurity is the weakest handshake to accept if there is a password. Empty means [SecurityPAKE].
	// Weave Net peers need [SecurityLegacy]. [SecurityNone] admits any host, and implies Plaintext if there
	// is no password.
	MinSecurity Security
	// IdentityKey authenticates this peer in a [SecurityPAKE] handshake. Other peers can revoke the
	// peer by the public key; see [Router.SetRevoked]. If it is nil, the router generates a key, which
	// it keeps in Store. Without a Store, that key lasts until the router stops.
	IdentityKey ed25519.PrivateKey
	// Admit decides whether a peer may connect to this peer, in either direction. It is called for each
	// connection after the password has been checked, and before any gossip is exchanged. addr is the remote
	// address of the connection, whereas p is the peer's own description. An error closes the connection,
	// and is wrapped by the errors in [Status]. The other end gets [ErrNotAdmitted] without the reason.
	// If Admit is nil, all peers are admitted. It is called concurrently, and must return quickly.
	//
	// Admit does not filter the membership. A peer that any other member has admitted is a member: it
	// appears in [Router.Peers], and its messages and streams arrive via other peers. To keep a peer out of
	// the mesh, give all members the same function. Open connections are not checked again; to close them,
	// call [Router.SetRevoked].
	Admit func(p Peer, addr netip.AddrPort) error
	// Cluster is an ID of up to 255 bytes that keeps separate meshes from merging by accident, for example when a
	// host moves from one mesh to another and keeps its address. Two peers with different IDs refuse each other with
	// [ErrOtherCluster] before they exchange any gossip. A peer without an ID connects to all peers. If such a peer
	// has joined two clusters, their members also connect to each other. The ID is not a secret, and does not
	// replace a password. Cluster cannot be combined with NoDeltas.
	Cluster string
	// Targets lists the peers to dial, each as "host", "host:port" or an SRV name such as
	// "_mesh._tcp.example.com". A name or a load balancer may lead to many peers, and all of them are
	// brought into the mesh. See also [Router.Connect], [Router.JoinPeers] and [CheckTarget].
	Targets []string
	// DefaultPort is used for targets without a port, and for discovered peers whose port is unknown.
	// Zero means 6783.
	DefaultPort uint16
	// ConnLimit is the number of connections that this peer tries not to exceed. Zero means 200, a
	// negative value means no limit, and 1 and 2 are raised to 3.
	//
	// A peer at its limit still accepts a new connection, and then closes another connection that the
	// mesh can do without. If the mesh needs every connection, as at the centre of a star, the peer
	// accepts up to twice the limit or 64 more than the limit, whichever is larger.
	ConnLimit int
	// FullMesh is the largest number of peers at which this peer still connects to every other
	// peer. A larger mesh is sparse: each peer keeps 10 to 14 connections, over which all messages
	// are relayed, plus a connection to each peer that needs a full mesh, as Weave Net does. Zero
	// means 32. If it is negative, the peer connects to all peers until it reaches ConnLimit.
	//
	// In a sparse mesh, a [DataPlane] has to open direct paths on demand. FullMesh is therefore
	// treated as negative if the data plane has no [overlay.SessionOverlay], or if a
	// listening peer has both a data plane and NoDiscovery. NoDeltas has the same effect.
	FullMesh int
	// Leaf is for a peer on a slow, metered or unreliable link, such as a branch office or a laptop. A leaf
	// keeps two connections, one of them on standby, and other peers dial it only while its site is cut off.
	// It relays no frames, sends each broadcast once, and gets gossip that can wait in batches. Traffic still
	// opens direct paths. ConnLimit is ignored, and the default of FailureTimeout becomes one minute. A mesh of
	// more than two peers needs at least one peer that is not a leaf. Leaf cannot be combined with NoDeltas.
	Leaf bool
	// NoDiscovery makes the peer dial only its targets. By default it also dials the peers that it
	// learns about through the mesh.
	NoDiscovery bool
	// TrustedSubnets lists networks in which frames need no encryption. Frames are sent unencrypted
	// only if each end trusts the other end's address.
	TrustedSubnets []netip.Prefix
	// MinProtocol is the lowest protocol version to accept. Zero means 1. Set it to 2 to keep a man in
	// the middle from forcing an unencrypted handshake. Weave Net has supported version 2 since release
	// 1.1.
	MinProtocol int
	// GossipInterval is how often the state of each channel is sent to some random neighbours, to
	// repair lost messages. If the state is a [gossip.DigestData], the peers compare digests and
	// send only the differences. Zero means 30 seconds.
	GossipInterval time.Duration
	// NoDeltas disables the protocol extensions, so that the peer speaks only Weave Net's protocol. It
	// is meant for tests and measurements. With a password, it needs [SecurityLegacy].
	NoDeltas bool
	// ViaOverlay reports whether the host routes an address into the overlay network. The router does not
	// try such an address if it has only learned of it from other peers, because the connection would depend
	// on itself. ViaOverlay is called concurrently. It may be nil if the host routes nothing into the overlay.
	ViaOverlay func(netip.Addr) bool
	// BackupSources is for a host with several uplinks and source-based routing rules. It returns one source
	// address for each uplink that leads to an address, apart from the uplink that the routing table prefers.
	// If a peer does not answer on the preferred uplink, the router dials from these addresses, and moves the
	// connection back later. It does so only for encrypted connections, and only if Listen has no specific
	// address. BackupSources is called concurrently, and may be nil.
	BackupSources func(to netip.Addr) []netip.Addr
	// Network opens connections. If it is nil, the router uses TCP.
	Network Network
	// Log receives messages for the operator. If it is nil, they are discarded.
	Log *slog.Logger
}

// withDefaults returns a copy with defaults in place of zero values.
func (c Config) withDefaults() Config {
	c.Targets, c.TrustedSubnets = slices.Clone(c.Targets), slices.Clone(c.TrustedSubnets)
	c.IdentityKey = slices.Clone(c.IdentityKey)
	if c.IdentityKey == nil {
		_, c.IdentityKey, _ = ed25519.GenerateKey(nil) // never fails
	}
	if c.UID == 0 {
		c.UID = peer.NewUID()
	}
	if c.Listener != nil && !c.Listen.IsValid() {
		c.Listen = transport.AddrPortOf(c.Listener.Addr())
	}
	if c.DefaultPort == 0 {
		c.DefaultPort = DefaultPort
	}
	if c.ConnLimit == 0 {
		c.ConnLimit = DefaultConnLimit
	}
	if c.ConnLimit > 0 {
		c.ConnLimit = max(c.ConnLimit, dial.MinConnLimit)
	}
	if c.Leaf {
		c.ConnLimit = dial.LeafConns
		c.FailureTimeout = cmp.Or(c.FailureTimeout, leafFailureTimeout)
	}
	if c.FullMesh == 0 {
		c.FullMesh = defaultFullMesh
	}
	if c.NoDeltas {
		c.FullMesh = -1
	}
	if c.MinProtocol == 0 {
		c.MinProtocol = 1
	}
	if c.GossipInterval == 0 {
		c.GossipInterval = defaultGossipInterval
	}
	if c.FailureTimeout == 0 {
		c.FailureTimeout = defaultFailureTimeout
	}
	if c.Network == nil {
		c.Network = tcpNetwork{}
	}
	if c.Log == nil {
		c.Log = slog.New(slog.DiscardHandler)
	}
	return c
}

func (c *Config) validate() error {
	var errs []error
	if !c.Name.IsValid() {
		errs = append(errs, c.checkName())
	}
	if len(c.Nickname) > topology.MaxNickname {
		errs = append(errs, fmt.Errorf("nickname is %d bytes long, limit %d", len(c.Nickname), topology.MaxNickname))
	}
	if c.MinProtocol < 1 || c.MinProtocol > wire.MaxVersion {
		errs = append(errs, fmt.Errorf("minimum protocol version %d, want 1 to %d", c.MinProtocol, wire.MaxVersion))
	}
	if err := checkMeta(c.Meta); err != nil {
		errs = append(errs, fmt.Errorf("Config.Meta: %w", err))
	}
	if t := c.FailureTimeout; t > 0 && t < topology.MinTimeout || t > topology.MaxTimeout {
		errs = append(errs, fmt.Errorf("Config.FailureTimeout is %s, want %s to %s", t, topology.MinTimeout, topology.MaxTimeout))
	}
	if err := c.checkAdvertise(); err != nil {
		errs = append(errs, err)
	}
	if c.Leaf && c.NoDeltas {
		errs = append(errs, errors.New("Config.Leaf needs the protocol extensions, which Config.NoDeltas disables"))
	}
	if len(c.Cluster) > maxClusterID {
		errs = append(errs, fmt.Errorf("Config.Cluster is %d bytes long, limit %d", len(c.Cluster), maxClusterID))
	}
	if c.Cluster != "" && c.NoDeltas {
		errs = append(errs, errors.New("Config.Cluster needs the protocol extensions, which Config.NoDeltas disables"))
	}
	if c.GossipInterval < 0 {
		errs = append(errs, fmt.Errorf("Config.GossipInterval must not be negative: %s", c.GossipInterval))
	}
	for _, subnet := range c.TrustedSubnets {
		if !subnet.IsValid() {
			errs = append(errs, errors.New("invalid trusted subnet"))
		}
	}
	for _, t := range c.Targets {
		if err := CheckTarget(t); err != nil {
			errs = append(errs, err)
		}
	}
	if err := reason.Join(errs); err != nil {
		return fmt.Errorf("mesh: %w", err)
	}
	return nil
}

// checkName returns an error for an invalid name.
func (c *Config) checkName() error {
	if c.Name == 0 {
		return fmt.Errorf("Config.Name is required, unless Config.Store is set: %w", peer.ErrInvalidName)
	}
	return fmt.Errorf("Config.Name: %w: %#x has more than 48 bits", peer.ErrInvalidName, uint64(c.Name))
}

// checkAdvertise returns an error if other peers could not dial the advertised address.
func (c *Config) checkAdvertise() error {
	switch addr := c.Advertise.Addr().Unmap(); {
	case c.Advertise == netip.AddrPort{}:
		return nil
	case !addr.IsValid(), addr.IsUnspecified(), addr.IsMulticast(), addr.Zone() != "":
		return fmt.Errorf("Config.Advertise is %s, want an address that other peers can dial", addr)
	case !c.Listen.IsValid():
		return errors.New("Config.Advertise is set, but Config.Listen is not")
	}
	return nil
}

// profile returns the details that the local peer publishes at first.
func (c *Config) profile() topology.Profile {
	return topology.Profile{
		Meta: c.Meta, Timeout: max(0, c.FailureTimeout), Sparse: c.FullMesh > 0, Advertised: c.Advertise.IsValid(),
		Leaf: c.Leaf,
	}
}

// trusts reports whether an address lies in a trusted subnet.
func (c *Config) trusts(a netip.Addr) bool {
	return slices.ContainsFunc(c.TrustedSubnets, func(p netip.Prefix) bool { return p.Contains(a) })
}

// CheckTarget returns an error unless text is a valid target for [Config] or [Router.Connect]. A
// target is "host" or "host:port", where host is a DNS name, an IPv4 address or an IPv6 address. An
// IPv6 address needs brackets if a port follows. A name of the form "_service._tcp.domain", without a
// port, stands for the hosts and ports of its SRV records. CheckTarget does not resolve names.
//
// A target of the form "nickname@ip" or "nickname@ip+public" names its host, for meshes that span several private
// networks. Only a peer with that [Config.Nickname] is accepted. The second IP address is dialled if the first
// does not lead to that peer, but only with a password and [SecurityPAKE], whatever Config.MinSecurity allows.
// The connection moves to the first address as soon as that works. Both addresses may have a port, and the
// nickname may contain letters, digits, dots, hyphens and underscores.
//
// In both forms, and without a nickname too, "ip|alternate" may replace the first IP address of a host with two
// interfaces. The alternate address is used while the first address fails, with the same handshakes.
func CheckTarget(text string) error {
	return dial.CheckTarget(text)
}
