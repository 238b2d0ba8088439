package keyring

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/overweave/overweave/internal/base/backoff"
	"github.com/overweave/overweave/mesh/peer"
)

// pollInterval is the pause between two surveys while an Operator waits.
const pollInterval = time.Second

// A Cluster is an operator's access to a mesh. A [Manager] is a Cluster, and so is a client that forwards
// the two calls to a Manager in another process.
type Cluster interface {
	Survey(ctx context.Context) (Survey, error)
	Submit(ctx context.Context, order []byte) error
}

// An Operator signs orders and waits until the peers have carried them out. If ctx is done first,
// its methods return an error that names the lagging peers. The orders that were already submitted
// stay in force.
type Operator struct {
	// Key is the private key that matches the peers' Config.Operator.
	Key ed25519.PrivateKey
	// Cluster receives the orders.
	Cluster Cluster
	// Progress, if not nil, is called after each survey with the peers that have not yet carried out the
	// current step, which is "revoke", "restore", "add", "promote" or "remove".
	Progress func(step string, lagging []Peer)
}

// Revoke makes all peers refuse a peer, by its name and, unless the key is zero, by its key. It waits for
// the members of the mesh that take this operator's orders. Offline peers learn of the revocation when
// they return.
//
// Revoke alone does not keep a stolen host out. That host still has the password, and can return under a new name
// and key. Call [Operator.Rotate] next, and treat the host as a member until Rotate has succeeded.
func (o Operator) Revoke(ctx context.Context, id peer.Identity) error {
	return o.revocation(ctx, "revoke", &order{kind: kindRevoke, target: id})
}

// Restore undoes the revocation of a peer.
func (o Operator) Restore(ctx context.Context, name peer.Name) error {
	return o.revocation(ctx, "restore", &order{kind: kindRestore, target: peer.Identity{Name: name}})
}

func (o Operator) revocation(ctx context.Context, step string, ord *order) error {
	s, err := o.survey(ctx)
	switch {
	case err != nil:
		return err
	case !ord.target.Name.IsValid():
		return fmt.Errorf("%s: %w", step, peer.ErrInvalidName)
	case ord.kind == kindRevoke && ord.target.Name == s.Self:
		return fmt.Errorf("revoke %s: a peer cannot revoke itself; use another peer", s.Self)
	}
	ord.serial = s.nextSerial()
	var waiting []peer.Identity
	for _, p := range s.Peers {
		if p.Operator == publicKey(o.Key) && p.Identity.Name != ord.target.Name {
			waiting = append(waiting, p.Identity)
		}
	}
	return o.execute(ctx, step, ord, waiting, func(p *Peer, member bool) bool {
		return !member || p.Revocation >= ord.serial // some peers are reachable only via the revoked peer
	})
}

// Rotate replaces the password of the recipients in three steps: they add the new password, promote
// it to be the password that they dial with, and remove the old passwords. Each step starts only
// when all recipients have carried out the previous step. A recipient that is offline or
// partitioned therefore delays the rotation, but is never locked out. After an error, call Rotate
// again with the same password.
//
// The password should be random. Rotate does not judge its strength, and a router refuses only placeholders.
//
// All other peers lose their connections 30 seconds after the last step. The recipients must include the
// peer behind Cluster, and the caller must have confirmed that their keys belong to trusted hosts.
func (o Operator) Rotate(ctx context.Context, password []byte, recipients []peer.Identity) error {
	if len(password) == 0 || len(password) > maxPassword {
		return fmt.Errorf("rotate: the password has %d bytes, want 1 to %d", len(password), maxPassword)
	}
	s, err := o.survey(ctx)
	if err != nil {
		return err
	}
	if err := o.checkRecipients(&s, recipients); err != nil {
		return fmt.Errorf("rotate: %w", err)
	}
	serial := s.nextSerial()
	for i, step := range []string{"add", "promote", "remove"} {
		serial = max(serial+1, uint64(time.Now().UnixNano()))
		ord := &order{kind: kindAdd + kind(i), serial: serial, sealed: map[peer.Name][]byte{}}
		for _, to := range recipients {
			if ord.sealed[to.Name], err = seal(password, to, serial); err != nil {
				return fmt.Errorf("rotate: %w", err)
			}
		}
		// A higher serial number belongs to a competing rotation, whose password is a different one.
		if err := o.execute(ctx, step, ord, recipients, func(p *Peer, _ bool) bool { return p.Rotation == serial }); err != nil {
			return err
		}
	}
	return nil
}

// checkRecipients finds the reasons why a rotation could not finish, before it changes anything.
func (o Operator) checkRecipients(s *Survey, recipients []peer.Identity) error {
	var errs []error
	if !slices.ContainsFunc(recipients, func(id peer.Identity) bool { return id.Name == s.Self }) {
		errs = append(errs, fmt.Errorf("the local peer %s is not among the recipients", s.Self))
	}
	for _, id := range recipients {
		p, _ := s.find(id.Name)
		switch {
		case slices.ContainsFunc(s.Revoked, func(r peer.Identity) bool { return r.Name == id.Name || r.Key == id.Key }):
			errs = append(errs, fmt.Errorf("%s is revoked", p.describe()))
		case !p.responded():
		case p.Identity.Key != id.Key:
			errs = append(errs, fmt.Errorf("%s has the identity key %s, which is not the confirmed key", p.describe(), p.Identity.Key))
		case p.Operator != publicKey(o.Key):
			errs = append(errs, fmt.Errorf("%s does not have this operator key", p.describe()))
		case len(p.Passwords) == 0:
			errs = append(errs, fmt.Errorf("%s has no password; turn on encryption first", p.describe()))
		case p.ReadOnly != "":
			errs = append(errs, fmt.Errorf("%s cannot store a password: %s", p.describe(), p.ReadOnly))
		}
	}
	return errors.Join(errs...)
}

func (o Operator) survey(ctx context.Context) (Survey, error) {
	if len(o.Key) != ed25519.PrivateKeySize || o.Cluster == nil {
		return Survey{}, errors.New("keyring: Operator.Key and Operator.Cluster are required")
	}
	return o.Cluster.Survey(ctx)
}

// execute submits an order until done holds for all peers in waiting.
func (o Operator) execute(ctx context.Context, step string, ord *order, waiting []peer.Identity, done func(p *Peer, member bool) bool) error {
	signed := ord.sign(o.Key)
	var lagging []Peer
	for pause := pollInterval / 10; ; pause = pollInterval {
		s, err := o.poll(ctx, signed, pause)
		if err != nil {
			return laggingError(step, lagging, err)
		}
		lagging = nil
		for _, id := range waiting {
			if p, member := s.find(id.Name); member && p.Identity != id || !done(&p, member) {
				lagging = append(lagging, p)
			}
		}
		if o.Progress != nil {
			o.Progress(step, lagging)
		}
		if len(lagging) == 0 {
			return nil
		}
	}
}

func (o Operator) poll(ctx context.Context, order []byte, pause time.Duration) (Survey, error) {
	if err := o.Cluster.Submit(ctx, order); err != nil {
		return Survey{}, err
	}
	if err := backoff.Sleep(ctx, pause); err != nil {
		return Survey{}, err
	}
	return o.Cluster.Survey(ctx)
}

func laggingError(step string, lagging []Peer, err error) error {
	if len(lagging) == 0 {
		return fmt.Errorf("%s: %w", step, err)
	}
	var names []string
	for _, p := range lagging {
		names = append(names, p.describe()+": "+cmp.Or(p.Problem, "not done"))
	}
	return fmt.Errorf("%s: %w while waiting for %s", step, err, strings.Join(names, "; "))
}

// find returns a peer's response, and whether the peer is a member of the mesh.
func (s *Survey) find(name peer.Name) (p Peer, member bool) {
	i, member := slices.BinarySearchFunc(s.Peers, name, func(p Peer, n peer.Name) int { return cmp.Compare(p.Identity.Name, n) })
	if !member {
		return Peer{Identity: peer.Identity{Name: name}, Problem: "not connected"}, false
	}
	return s.Peers[i], true
}

// nextSerial returns a serial number above every order that the local peer has verified. The numbers that
// other peers report are not signed by the operator, so they could be made up.
func (s *Survey) nextSerial() uint64 {
	self, _ := s.find(s.Self)
	return max(self.Serial+1, uint64(time.Now().UnixNano()))
}
