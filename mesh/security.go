package mesh

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/overweave/overweave/internal/format/password"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/internal/auth"
	"github.com/overweave/overweave/mesh/internal/loop"
	"github.com/overweave/overweave/mesh/internal/reason"
	"github.com/overweave/overweave/mesh/internal/sendq"
	"github.com/overweave/overweave/mesh/internal/wire"
	"github.com/overweave/overweave/mesh/peer"
)

// Security names a kind of handshake. Two peers always use the strongest kind that both support.
type Security string

// The kinds of handshake, weakest first. See [the security design] for the attacks that each kind
// prevents.
//
// [the security design]: https://github.com/overweave/overweave/blob/main/docs/design/security.md
const (
	// SecurityNone is neither encrypted nor authenticated.
	SecurityNone Security = "none"
	// SecurityLegacy is the handshake of Weave Net. An attacker who takes part in it can run an offline
	// dictionary attack on the password.
	SecurityLegacy Security = "legacy"
	// SecurityPAKE is a password-authenticated key exchange. It resists offline guessing,
	// authenticates each peer's identity key, and lets an open connection switch to a new password.
	SecurityPAKE Security = "pake"
)

func securityOf(l auth.Level) Security {
	return [...]Security{SecurityNone, SecurityLegacy, SecurityPAKE}[l]
}

func (s Security) level() (auth.Level, error) {
	switch s {
	case SecurityNone:
		return auth.None, nil
	case SecurityLegacy:
		return auth.Legacy, nil
	case SecurityPAKE, "":
		return auth.PAKE, nil
	}
	return 0, fmt.Errorf("unknown security level %q (valid: none, legacy, pake)", string(s))
}

// levelFor is like level, but refuses an explicit demand for the PAKE that cannot be met.
func (s Security) levelFor(passwords [][]byte) (auth.Level, error) {
	if s == SecurityPAKE && len(passwords) == 0 {
		return 0, errors.New("the minimum security requires a password")
	}
	return s.level()
}

// Passwords returns a copy of the current passwords.
func (r *Router) Passwords() [][]byte {
	ring, _ := auth.Keyring(r.keys.policy.Load().Passwords) // they have been validated
	return ring
}

// SetPasswords replaces the passwords; see Config.Passwords. To rotate a password without an outage,
// take all peers through each of these steps in turn: (old, new), then (new, old), then (new).
//
// Open connections authenticate again and change their keys, without losing messages or frames. A
// connection that has not proved one of the new passwords after 30 seconds is closed. Removing all
// passwords is an error unless the minimum security is [SecurityNone].
func (r *Router) SetPasswords(passwords ...[]byte) error {
	return r.keys.update(func(p *auth.Policy) (err error) {
		if len(passwords) == 0 && len(p.Passwords) > 0 && p.Min != auth.None {
			return errors.New("cannot remove all passwords unless the minimum security is none")
		}
		p.Passwords, err = r.keys.cfg.keyring(passwords)
		return err
	})
}

// SetMinSecurity changes Config.MinSecurity. Weaker connections are closed after 30 seconds.
//
// To turn on encryption in a running mesh, take all peers through each of these steps in turn: set
// [SecurityNone], set a password, and raise the minimum again. Two peers replace their connection with
// an encrypted connection as soon as both have a password, which can lose frames for a few round trips.
func (r *Router) SetMinSecurity(s Security) error {
	return r.keys.update(func(p *auth.Policy) (err error) {
		p.Min, err = s.levelFor(p.Passwords)
		return err
	})
}

// SetRevoked replaces the list of revoked peers. The router refuses every peer whose name or identity
// key is in the list, and closes its connections, streams and tunnels immediately. The list applies only
// to this router; package mesh/keyring distributes signed revocations to all peers.
func (r *Router) SetRevoked(revoked []peer.Identity) {
	_ = r.keys.update(func(p *auth.Policy) error { // cannot make a valid policy invalid
		p.RevokedNames, p.RevokedKeys = map[peer.Name]bool{}, map[peer.Key]bool{}
		for _, id := range revoked {
			p.RevokedNames[id.Name] = true
			if id.Key != (peer.Key{}) {
				p.RevokedKeys[id.Key] = true
			}
		}
		return nil
	})
}

// policy returns the initial policy.
func (c *Config) policy() (p *auth.Policy, err error) {
	p, passwords := &auth.Policy{}, c.Passwords
	if len(c.Password) > 0 {
		passwords = append([][]byte{c.Password}, passwords...)
	}
	if p.Passwords, err = c.keyring(passwords); err != nil {
		return nil, fmt.Errorf("Config.Password: %w", err)
	}
	if p.Min, err = c.MinSecurity.levelFor(p.Passwords); err != nil {
		return nil, fmt.Errorf("Config.MinSecurity: %w", err)
	}
	if err := c.checkPlaintext(p); err != nil {
		return nil, err
	}

	if len(c.IdentityKey) != ed25519.PrivateKeySize {
		return nil, fmt.Errorf("Config.IdentityKey has %d bytes, want %d", len(c.IdentityKey), ed25519.PrivateKeySize)
	}
	return p, c.checkPolicy(p)
}

// keyring returns a copy of passwords, or an error if they cannot be used.
func (c *Config) keyring(passwords [][]byte) ([][]byte, error) {
	ring, err := auth.Keyring(passwords)
	if err != nil || c.AllowWeakPassword {
		return ring, err
	}

	for _, p := range ring {
		if password.IsPlaceholder(string(p)) {
			return nil, errors.New("the password looks like a placeholder; use a random password, or set AllowWeakPassword")
		}
	}
	return ring, nil
}

// checkPlaintext returns an error unless the program has chosen between a password and plaintext. An unset
// variable must not open the mesh to strangers.
func (c *Config) checkPlaintext(p *auth.Policy) error {
	if len(p.Passwords) > 0 {
		if c.Plaintext {
			return errors.New("Config.Password and Config.Plaintext are both set")
		}
		return nil
	}

	_, inMemory := c.Network.(InMemoryNetwork)
	if c.Plaintext || p.Min == auth.None || inMemory {
		return nil
	}
	return errors.New("missing Config.Password; to let any host join and read the traffic, set Config.Plaintext")
}

func (c *Config) checkPolicy(p *auth.Policy) error {
	if c.NoDeltas && p.Min == auth.PAKE && len(p.Passwords) > 0 {
		return errors.New("Config.NoDeltas disables the PAKE; set Config.MinSecurity to SecurityLegacy")
	}
	return nil
}

// A keyGuard applies the passwords and revocations to handshakes and to open connections.
type keyGuard struct {
	*core
	policy  atomic.Pointer[auth.Policy] // stored on the loop
	encrypt func(*neighbour)            // dials a connection that supersedes an unencrypted one; set by Run

	// These fields belong to the loop.
	changes  []policyChange // not yet enforced, oldest first
	enforcer loop.Task
}

type policyChange struct {
	policy   *auth.Policy
	deadline time.Time
}

func newKeyGuard(c *core, p *auth.Policy) *keyGuard {
	g := &keyGuard{core: c}
	g.policy.Store(p)
	g.enforcer.Run = g.enforce
	return g
}

// handshake returns the parameters of a handshake. attempt selects the password for dialling.
func (g *keyGuard) handshake(p *auth.Policy, attempt int, self wire.Features) wire.Handshake {
	h := wire.Handshake{Self: self, MinVersion: g.cfg.MinProtocol}
	if len(p.Passwords) > 0 {
		h.Password, h.Accepted = p.Passwords[attempt%len(p.Passwords)], p.Passwords
		h.AllowUnencrypted, h.RequirePAKE = p.Min == auth.None, p.Min == auth.PAKE
		if !g.cfg.NoDeltas {
			h.Identity = g.cfg.IdentityKey
		}
	}
	return h
}

// mayRetry reports whether a failed attempt to dial should be repeated with the next password.
func (g *keyGuard) mayRetry(attempt int, err error) bool {
	return errors.Is(err, ErrPassword) && !errors.Is(err, wire.ErrNoPassword) && attempt+1 < len(g.policy.Load().Passwords)
}

// admit checks a connection against the current policy, which may be newer than its handshake.
func (g *keyGuard) admit(n *neighbour) error {
	p := g.policy.Load()
	proof, _ := n.auth.Proof()
	if p.Revokes(n.name(), proof.Identity) {
		return fmt.Errorf("%w: %s", ErrRevoked, n.name())
	}
	return p.Check(proof)
}

// askApplication passes a new connection to Config.Admit. It must be called before the ends exchange their
// verdicts on names, so that a refused peer never considers itself connected.
func (c *core) askApplication(n *neighbour) error {
	f := &n.Session.Remote
	if c.cfg.Admit == nil || f.Name == c.cfg.Name { // the name check refuses this peer itself and its copies
		return nil
	}
	profile := f.Details.Profile()
	p := Peer{Member: gossip.Member{Name: f.Name, UID: f.UID, Nickname: f.Nickname}, Meta: profile.Meta, Addrs: profile.Addrs}
	if err := sendq.Guard(func() error { return c.cfg.Admit(p, n.Remote) }); err != nil {
		if n.Delta {
			// Closing a socket with an unread verdict would send a reset, which could discard the refusal.
			_, _ = n.Exchange(wire.GoodbyeMessage(wire.GoodbyeRefused))
		}
		return fmt.Errorf("%w: %s: %w", reason.ErrNotAdmitted, f.Name, err)
	}
	return nil
}

// update changes the policy, and applies the change to the open connections.
func (g *keyGuard) update(change func(*auth.Policy) error) (err error) {
	<-g.loop.Do(func() {
		old := g.policy.Load()
		p := new(*old)
		if err = change(p); err == nil {
			err = g.cfg.checkPolicy(p)
		}
		if err != nil {
			err = fmt.Errorf("mesh: %w", err)
			return
		}
		g.policy.Store(p)
		if !maps.Equal(p.RevokedNames, old.RevokedNames) {
			clear(g.refused)
			g.publishEvicted()
			g.changed.Notify() // ends the streams and sessions of revoked peers
		}
		for _, n := range g.neighbours {
			g.follow(n, old)
		}
		g.planner.RetryRefused()
		if p.Min != old.Min || !samePasswords(p, old) {
			g.changes = append(g.changes, policyChange{p, time.Now().Add(rekeyTimeout)})
			g.enforcer.Schedule(g.changes[0].deadline)
		}
	})
	return err
}

func samePasswords(a, b *auth.Policy) bool {
	return slices.EqualFunc(a.Passwords, b.Passwords, bytes.Equal)
}

// follow brings a connection from an earlier policy to the current policy. It runs on the loop.
func (g *keyGuard) follow(n *neighbour, old *auth.Policy) {
	p := g.policy.Load()
	if p == old {
		return
	}
	err := g.admit(n)
	switch {
	case errors.Is(err, ErrRevoked):
	case samePasswords(p, old) || len(p.Passwords) == 0 || !n.Delta:
		return
	case n.auth == nil:
		err = n.SendRekey(auth.StepRequest, nil, nil)
	default:
		err = n.auth.Begin(p.Passwords, time.Now())
	}
	if err != nil && !errors.Is(err, reason.ErrClosing) {
		n.Fail(err)
	}
}

// enforce closes the connections that have had rekeyTimeout to follow a change and have not done so.
func (g *keyGuard) enforce(now time.Time) {
	for ; len(g.changes) > 0 && !now.Before(g.changes[0].deadline); g.changes = slices.Delete(g.changes, 0, 1) {
		for _, n := range g.neighbours {
			proof, _ := n.auth.Proof()
			if err := g.admit(n); err != nil && g.changes[0].policy.Check(proof) != nil {
				n.Fail(err)
			}
		}
		if g.sw() != nil {
			g.sw().RenewSessions()
		}
	}
	if len(g.changes) > 0 {
		g.enforcer.Schedule(g.changes[0].deadline)
	}
}

// receive handles a rekey message on the connection's reader.
func (g *keyGuard) receive(n *neighbour, msg []byte) error {
	passwords := g.policy.Load().Passwords
	if n.auth == nil {
		// On an unencrypted connection, a request means that the sender now has a password.
		switch {
		case len(passwords) == 0:
		case !n.Outbound:
			return n.SendRekey(auth.StepRequest, nil, nil)
		case n.encrypting.CompareAndSwap(false, true):
			g.workers.Go(func() { g.encrypt(n); n.encrypting.Store(false) })
		}
		return nil
	}
	rekeyed, err := n.auth.Receive(msg, passwords, time.Now())
	if rekeyed && n.bundle != nil {
		n.bundle.Rekey()
	}
	return err
}
