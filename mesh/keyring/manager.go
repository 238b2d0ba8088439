package keyring

import (
	"bytes"
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/overweave/overweave/internal/base/lifecycle"
	"github.com/overweave/overweave/internal/base/ratelimit"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/rpc"
)

const (
	ordersChannel = "overweave-orders"
	surveyChannel = "overweave-survey"

	// maxKept is how many earlier passwords a step of a rotation keeps. Abandoned rotations would
	// otherwise fill the keyring.
	maxKept = 3
	// diskPatience is how long an order waits for the disk before it is passed on. A stalled disk must not keep
	// a revocation from the peers behind this peer.
	diskPatience = 250 * time.Millisecond
)

var (
	errNoOperator = errors.New("no operator key is configured")
	errClosed     = fmt.Errorf("keyring: %w", net.ErrClosed)
)

// Router is the part of a mesh.Router that a [Manager] controls. To make a rotation survive restarts,
// wrap the router so that SetPasswords stores the passwords before it applies them.
type Router interface {
	Passwords() [][]byte
	SetPasswords(passwords ...[]byte) error
	SetRevoked([]peer.Identity)
}

// Config configures a [Manager]. Bus, Router and IdentityKey are required.
type Config struct {
	// Bus carries orders and surveys.
	Bus gossip.Bus
	// Router receives the passwords and revocations.
	Router Router
	// IdentityKey must be the same as in the router's configuration.
	IdentityKey ed25519.PrivateKey
	// Operator is the public key with which orders must be signed. If it is zero, the peer takes no
	// orders, but the stored revocations stay in force. Stored revocations that were signed with another
	// key are ignored, but they stay in the state, so that a later start with that key applies them again.
	Operator peer.Key
	// State is the last value that was passed to SaveState, or nil. It contains no secrets. A Manager
	// that replaces a closed Manager also needs the last value. With an older value, the router may admit
	// revoked peers until a neighbour has sent the revocations again.
	State []byte
	// SaveState stores the revocations and the progress of rotations. If it is nil, a restarted peer
	// admits revoked peers until a neighbour has sent it the revocations again.
	SaveState func([]byte) error
	// CheckStorage returns an error if Router.SetPasswords cannot store passwords. The operator then
	// learns about the problem before a rotation starts. It may be nil.
	CheckStorage func() error
	// Log receives messages for the operator. If it is nil, they are discarded.
	Log *slog.Logger
}

// A Manager carries out and spreads the operator's orders, and responds to surveys. It is safe for
// concurrent use.
type Manager struct {
	cfg    Config
	self   peer.Identity
	calls  *rpc.Service
	sender gossip.Sender // nil without an operator key

	// foreign holds the stored revocations that the operator key does not verify. They are stored again,
	// in case that key is a mistake. The list is constant after New.
	foreign [][]byte

	run     lifecycle.Run
	stopper lifecycle.Stopper

	mu          sync.Mutex
	closed      bool
	orders      orders
	applied     uint64 // the serial number of the last step of a rotation that was carried out
	failure     error  // why the latest step was not carried out
	unsaved     error  // why the state is not stored
	comparisons ratelimit.Limiter

	stored  uint64        // the highest serial number of a revocation that has been stored
	dirty   bool          // the revocations or applied have changed since they were stored
	pending bool          // an order has arrived since the writer has last looked
	writer  chan struct{} // closed when the goroutine that uses the disk ends; nil if there is no such goroutine
}

// state is the stored form of a Manager.
type state struct {
	Revocations [][]byte `json:"revocations,omitempty"`
	Applied     uint64   `json:"applied,omitempty"`
}

// New joins the bus and passes the stored revocations to the router.
func New(c Config) (*Manager, error) {
	switch {
	case c.Bus == nil || c.Router == nil:
		return nil, errors.New("keyring: Config.Bus and Config.Router are required")
	case len(c.IdentityKey) != ed25519.PrivateKeySize:
		return nil, errors.New("keyring: Config.IdentityKey is required")
	}
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	m := &Manager{
		cfg: c, self: peer.Identity{Name: c.Bus.Self().Name, Key: publicKey(c.IdentityKey)}, orders: orders{},
		comparisons: ratelimit.Limiter{Interval: comparisonInterval, Burst: comparisonBurst},
	}
	var err error
	if m.calls, err = rpc.New(rpc.Config{Bus: c.Bus, Channel: surveyChannel, Timeout: surveyTimeout}); err != nil {
		return nil, fmt.Errorf("keyring: %w", err)
	}
	rpc.Handle(m.calls, surveyMethod, m.respond)
	if err := m.joinOrders(); err != nil {
		_ = m.Close() // so that the caller can try again
		return nil, fmt.Errorf("keyring: %w", err)
	}
	return m, nil
}

// joinOrders loads the stored orders, and joins the channel on which later orders arrive.
func (m *Manager) joinOrders() error {
	if err := m.load(); err != nil {
		return fmt.Errorf("Config.State: %w", err)
	}

	m.mu.Lock() // a running bus may call the receiver immediately
	defer m.mu.Unlock()

	// Without an operator key, the bus relays the orders without checking them.
	if m.cfg.Operator != (peer.Key{}) {
		sender, err := m.cfg.Bus.Join(ordersChannel, receiver{m})
		if err != nil {
			return err
		}
		m.sender = sender
	}

	// The router may have the revocations of a closed Manager, which a missing state must not undo.
	if revoked := m.revoked(); len(revoked) > 0 {
		m.cfg.Router.SetRevoked(revoked)
	}
	return nil
}

func publicKey(key ed25519.PrivateKey) peer.Key { return peer.Key(key.Public().(ed25519.PublicKey)) }

func (m *Manager) load() error {
	var s state
	if len(m.cfg.State) > 0 {
		if err := json.Unmarshal(m.cfg.State, &s); err != nil {
			return err
		}
	}
	m.applied = s.Applied
	for _, raw := range s.Revocations {
		o, err := m.parseStored(raw)
		if err != nil {
			m.cfg.Log.Warn("stored revocation ignored", "err", err)
			m.foreign = append(m.foreign, raw)
			continue
		}

		if o.supersedes(m.orders[o.subject()]) {
			m.orders[o.subject()] = o
		}
		m.stored = max(m.stored, o.serial)
	}
	return nil
}

// parseStored parses an order of the stored state. The order was verified before it was stored, so a setting that
// has lost the operator key does not readmit a stolen host.
func (m *Manager) parseStored(raw []byte) (*order, error) {
	if m.cfg.Operator == (peer.Key{}) {
		return decodeOrder(raw)
	}
	return parseOrder(raw, m.cfg.Operator)
}

// Run responds to surveys until ctx is done or the manager is closed. It may be called only once.
func (m *Manager) Run(ctx context.Context) (err error) {
	if err := m.run.Begin(); err != nil {
		return fmt.Errorf("keyring: %w", err)
	}

	m.stopper.Run(ctx, func(ctx context.Context) { err = m.calls.Run(ctx) })
	m.awaitWriter()
	return err
}

// Submit carries out an order from an [Operator] and sends it to all peers. Submitting an order again is
// harmless, and repeats the broadcast.
func (m *Manager) Submit(_ context.Context, order []byte) error {
	if m.sender == nil {
		return errNoOperator
	}
	o, _, err := m.receive(bytes.Clone(order))
	if err != nil {
		return err
	}
	m.sender.Broadcast(orders{o.subject(): o})
	return nil
}

// receive verifies an order and carries it out, unless a later order has replaced it.
func (m *Manager) receive(raw []byte) (o *order, fresh bool, err error) {
	// One lock covers both steps, so that Close waits for the storage of every accepted order.
	var done <-chan struct{}
	func() {
		m.mu.Lock()
		defer m.mu.Unlock() // the bus recovers from a panic in Config.Router
		o, fresh, err = m.accept(raw)
		if err == nil {
			done = m.startWriter()
		}
	}()
	if err != nil {
		return nil, false, err
	}

	if done != nil {
		select {
		case <-done:
		case <-time.After(diskPatience):
		}
	}
	return o, fresh, nil
}

// accept is the part of receive that needs no disk. The caller holds mu.
func (m *Manager) accept(raw []byte) (o *order, fresh bool, err error) {
	if m.closed {
		return nil, false, errClosed
	}
	for _, known := range m.orders {
		if bytes.Equal(known.raw, raw) {
			o = known // anti-entropy repeats every order, so skip the signature
		}
	}
	if o == nil {
		if o, err = parseOrder(raw, m.cfg.Operator); err != nil {
			return nil, false, err
		}
	}
	fresh = o.supersedes(m.orders[o.subject()])
	if fresh {
		m.orders[o.subject()] = o
	}
	if !fresh || o.subject() == rotation {
		return o, fresh, nil
	}
	m.dirty = true
	m.cfg.Router.SetRevoked(m.revoked())
	if o.kind == kindRevoke {
		m.cfg.Log.Warn("peer revoked", "peer", o.target.Name)
	} else {
		m.cfg.Log.Info("revocation undone", "peer", o.target.Name)
	}
	return o, fresh, nil
}

// rotated returns the keyring after a step. No step depends on the earlier steps having arrived.
func rotated(ring [][]byte, step kind, password []byte) [][]byte {
	isNew := func(p []byte) bool { return bytes.Equal(p, password) }
	if step == kindAdd && slices.ContainsFunc(ring, isNew) {
		return ring
	}
	kept := slices.DeleteFunc(slices.Clone(ring), isNew)
	kept = kept[:min(len(kept), maxKept)]
	switch step {
	case kindAdd:
		return append(kept, password)
	case kindPromote:
		return append([][]byte{password}, kept...)
	}
	return [][]byte{password}
}

// revoked returns the revoked peers, sorted by name. The caller must hold mu once the bus is running.
func (m *Manager) revoked() (list []peer.Identity) {
	for _, subject := range slices.Sorted(maps.Keys(m.orders)) {
		if o := m.orders[subject]; o.kind == kindRevoke {
			list = append(list, o.target)
		}
	}
	return list
}

// receiver has the methods for the bus, so that they are not public methods of Manager.
type receiver struct{ m *Manager }

func (receiver) OnUnicast(peer.Name, []byte) error { return errMalformed }
func (receiver) OnPeerGone(peer.Name)              {}

func (r receiver) OnBroadcast(_ peer.Name, msg []byte) (gossip.Data, error) {
	o, fresh, err := r.m.receive(msg)
	if err != nil {
		return nil, err
	}
	data := orders{o.subject(): o}
	if fresh && o.kind == kindRevoke {
		r.m.sender.Gossip(data) // the broadcast tree may lead through the revoked peer
	}
	return data, nil
}

func (r receiver) OnGossip(msg []byte) (gossip.Data, error) {
	o, fresh, err := r.m.receive(msg)
	if !fresh {
		return nil, err
	}
	return orders{o.subject(): o}, nil
}

func (r receiver) State() gossip.Data {
	r.m.mu.Lock()
	defer r.m.mu.Unlock()
	current := maps.Clone(r.m.orders)
	maps.DeleteFunc(current, func(_ peer.Name, o *order) bool { return o.expired(time.Now()) })
	if len(current) == 0 {
		return nil
	}
	return current
}
