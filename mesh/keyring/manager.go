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
	"github.com/overweave/overweave/mesh/record"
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

// Router is the part of a mesh.Router that a [Manager] uses. To make a rotation survive restarts,
// wrap the router so that SetPasswords stores the passwords before it applies them.
type Router interface {
	gossip.Bus
	IdentityKey() ed25519.PrivateKey
	Passwords() [][]byte
	SetPasswords(passwords ...[]byte) error
	SetRevoked([]peer.Identity)
}

// Config configures a [Manager]. Router is required.
type Config struct {
	// Router carries orders and surveys, and receives the passwords and revocations.
	Router Router
	// Operator is the public key with which orders must be signed. If it is zero, the peer takes no
	// orders, but the stored revocations stay in force. Stored revocations that were signed with another
	// key are ignored, but they stay in the state, so that a later start with that key applies them again.
	Operator peer.Key
	// Store keeps the revocations and the progress of rotations, but no passwords; see package mesh/state. If
	// it is nil, a restarted peer admits revoked peers until a neighbour has sent it the revocations again.
	Store record.Store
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
	key    ed25519.PrivateKey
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
	if c.Router == nil {
		return nil, errors.New("keyring: Config.Router is required")
	}
	key := c.Router.IdentityKey()
	if len(key) != ed25519.PrivateKeySize {
		return nil, errors.New("keyring: Config.Router has no identity key")
	}

	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	m := &Manager{
		cfg: c, key: key, self: peer.Identity{Name: c.Router.Self().Name, Key: publicKey(key)}, orders: orders{},
		comparisons: ratelimit.Limiter{Interval: comparisonInterval, Burst: comparisonBurst},
	}
	var err error
	if m.calls, err = rpc.New(rpc.Config{Bus: c.Router, Channel: surveyChannel, Timeout: surveyTimeout}); err != nil {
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
		return err
	}

	m.mu.Lock() // a running bus may call the receiver immediately
	defer m.mu.Unlock()

	// Without an operator key, the bus relays the orders without checking them.
	if m.cfg.Operator != (peer.Key{}) {
		sender, err := m.cfg.Router.Join(ordersChannel, receiver{m})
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
	if m.cfg.Store == nil {
		return nil
	}

	data, err := m.cfg.Store.Load(record.Orders)
	if err != nil {
		return fmt.Errorf("load record %q: %w", record.Orders, err)
	}
	if len(data) == 0 {
		return nil
	}

	var s state
	if err := json.Unmarshal(data, &s); err != nil {
		return fmt.Errorf("record %q in Config.Store is damaged: %w; restore it from a backup, or delete it to get the revocations from other peers", record.Orders, err)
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
