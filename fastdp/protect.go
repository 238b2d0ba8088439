package fastdp

import (
	"errors"
	"net/netip"

	"github.com/overweave/overweave/mesh/peer"
)

// ErrNewConnection is wrapped by a [Protector] error if the tunnel cannot be protected again
// without a new connection. The link then fails. After any other error, the link goes on hold and
// protection is retried with backoff.
var ErrNewConnection = errors.New("requires a new connection")

// Tunnel describes the tunnel of one link to a [Protector]. Its fields do not change.
type Tunnel struct {
	Self, Remote peer.Name
	// Local and RemoteAddr are the outer addresses, of one family. They do not change during the life of the link.
	Local, RemoteAddr netip.Addr
	// Port is the UDP destination port in both directions. Source ports are arbitrary.
	Port uint16
	// Outbound is true at the end that dialled the connection.
	Outbound bool
	// ConnUID is the same at both ends and different for each connection.
	ConnUID uint64
	// Key is the session key of the connection, or nil if the tunnel is unencrypted. Every connection
	// needs a new key; see [overlay.Params.Key].
	Key *[32]byte
	// Rekeys is true if the remote peer supports replacing keys at any time. Weave Net 2.8 does not.
	Rekeys bool
	// Again is true if an earlier Protection for the same connection has failed. The peer does not
	// repeat the messages that it sent to the earlier Protection.
	Again bool
}

// Protector guards the tunnel ports of a datapath and encrypts tunnels in the kernel. Package
// fastdp/ipsec implements it. It must be safe for concurrent use, and its methods may block on
// kernel requests.
//
// With a Protector, only the packets of tunnels that have a Protection pass a tunnel port, in
// either direction.
//
// A Protector may keep the state of a closed tunnel for a hold time, so that traffic continues while
// a peer restarts. Such a Protector should also implement [EvictingProtector] and [RenewingProtector].
type Protector interface {
	// Guard blocks a tunnel port in both directions and for all addresses, except for protected
	// tunnels. It is called before the port is first opened, and is idempotent. The block outlives
	// the Datapath, because the flows do too.
	Guard(port uint16) error

	// Protect sets up the local end of an encrypted tunnel. It must be ready to receive packets
	// from t.RemoteAddr before it calls send and before it returns.
	//
	// send queues a 64-byte payload for the Protection at the other end, via the mesh connection,
	// without blocking. report(nil) signals that outgoing packets are protected; no frame is sent
	// before that. report with an error signals that the Protection has failed. Both functions may
	// be called from within Protect, and from any goroutine until Close returns, but not from
	// within Control, Status or Close.
	//
	// While a new connection replaces an old connection, there are two tunnels to the same peer.
	// The newer tunnel is used, and closing the older tunnel must not affect it.
	Protect(t Tunnel, send func(payload []byte) error, report func(error)) (Protection, error)

	// Allow lets an unencrypted tunnel pass. t.Key is nil.
	Allow(t Tunnel) (Protection, error)
}

// EvictingProtector is a [Protector] that can end the hold time of closed tunnels early.
type EvictingProtector interface {
	Protector
	// Evict immediately removes the state that is held for closed tunnels to remote. It must not
	// affect open tunnels. The datapath calls it, possibly many times, for the address of each peer
	// that was removed on purpose; see [vswitch.Forwarder.SetEvicted].
	Evict(remote netip.Addr)
}

// RenewingProtector is a [Protector] that can extend the hold time of closed tunnels.
type RenewingProtector interface {
	Protector
	// RenewHold restarts the hold time of closed tunnels to remote. The datapath calls it once per
	// [Config.Sweep] for each host that has no link, but still exists and sends frames; see
	// [Config.HostExists].
	RenewHold(remote netip.Addr)
}

// Protection is the protection of one tunnel. It is safe for concurrent use.
//
// A Protection that encrypts may also implement [RekeyedProtection] and [VerifiedProtection].
type Protection interface {
	// Control handles a payload from the other end. The payload is untrusted, and must not be
	// retained.
	Control(payload []byte)
	// Status returns the present state.
	Status() ProtectionStatus
	// Close withdraws the tunnel's permission to pass, immediately or after a hold time. When it
	// returns, send and report are no longer called. It is idempotent.
	Close()
}

// RekeyedProtection is a [Protection] that can replace its keys without losing packets.
type RekeyedProtection interface {
	Protection
	// Rekey is called at both ends when the mesh connection has changed to a new key. It should
	// derive new keys from a fresh secret, and pass that secret to the other end with the send
	// function of [Protector.Protect]. It must not block.
	Rekey()
}

// VerifiedProtection is a [Protection] that can check that the kernel really encrypts the tunnel.
// The datapath trusts the reports of a Protection that lacks this method.
type VerifiedProtection interface {
	Protection
	// Verify is called when probes have passed the tunnel in both directions since the previous
	// call. It should return an error unless the kernel has both encrypted and decrypted packets in
	// that time. The link then goes on hold, as after a reported error.
	Verify() error
}

// ProtectionStatus describes a Protection.
type ProtectionStatus struct {
	Encrypted bool   `json:"encrypted"` // according to the kernel
	Cipher    string `json:"cipher,omitempty"`
	Rekeys    uint64 `json:"rekeys,omitempty"` // number of key changes
	Reason    string `json:"reason,omitempty"` // why it is not encrypted, or has failed
}
