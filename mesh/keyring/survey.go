package keyring

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/crypto/pake"
	"github.com/overweave/overweave/mesh/gossip"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	surveyMethod  = "survey"
	surveyTimeout = 3 * time.Second
	// maxCalls is how many peers are asked at a time. Weave Net peers never respond, so it is high.
	maxCalls = 128

	// Each comparison lets a member of the mesh test one guess. The rate is enough for one operator who
	// compares four passwords every second.
	comparisonInterval = 200 * time.Millisecond
	comparisonBurst    = 32
)

// A Survey describes the passwords and revocations in a mesh, as one peer sees them.
type Survey struct {
	Self    peer.Name       `json:"self"`    // the peer that made the survey
	Peers   []Peer          `json:"peers"`   // all members of the mesh, sorted by name
	Revoked []peer.Identity `json:"revoked"` // the revocations that Self knows
}

// A Peer is one peer's response to a survey.
type Peer struct {
	// Identity has a zero Key if the peer did not respond. The response is signed with the key, but any
	// member of the mesh can make up a key. Confirm the key before you send it a password.
	Identity peer.Identity `json:"identity"`
	Nickname string        `json:"nickname"`
	// Passwords has a fingerprint for each of the peer's passwords, in order. The fingerprint is "?" if
	// the surveying peer does not have that password, or if the peer is asked too often. Fingerprints are
	// keyed with the surveying peer's identity key, so they differ between surveying peers and do not
	// allow offline guessing.
	Passwords []string `json:"passwords"`
	Operator  peer.Key `json:"operator,omitzero"` // the key whose orders the peer takes
	// Rotation and Revocation are the serial numbers of the latest orders that the peer has carried out
	// and stored. Serial is the highest serial number that it has seen.
	Rotation   uint64 `json:"rotation,string"`
	Revocation uint64 `json:"revocation,string"`
	Serial     uint64 `json:"serial,string"`
	ReadOnly   string `json:"read_only,omitempty"` // why the peer cannot store a new password
	Problem    string `json:"problem,omitempty"`   // why it did not respond, or could not carry out an order
}

func (p *Peer) responded() bool { return p.Identity.Key != peer.Key{} }

// describe returns the peer's name and nickname for an error message.
func (p *Peer) describe() string {
	if p.Nickname == "" {
		return p.Identity.Name.String()
	}
	return p.Identity.Name.String() + " (" + p.Nickname + ")"
}

type request struct {
	Nonce  string   `json:"nonce"`
	Offers [][]byte `json:"offers"` // a PAKE offer for each password of the surveying peer
}

type response struct {
	Report    []byte `json:"report"` // an encoded report
	Signature []byte `json:"signature"`
}

type report struct {
	Peer    Peer     `json:"peer"`    // without fingerprints
	Count   int      `json:"count"`   // of passwords
	Answers [][]byte `json:"answers"` // to the offers
}

func surveyContext(to peer.Name) []byte { return to.AppendBytes([]byte("overweave survey 1")) }

// signedReport returns the bytes that a peer signs. The nonce keeps a relay from replaying an
// earlier report.
func signedReport(name peer.Name, nonce string, report []byte) []byte {
	hash := sha256.Sum256([]byte(nonce))
	return slices.Concat(surveyContext(name), hash[:], report)
}

// Survey asks all peers for their identities and compares their passwords with the local passwords.
// Peers without a Manager are listed with a Problem, after a timeout of three seconds. If the bus has
// stopped, the error wraps [gossip.ErrStopped].
func (m *Manager) Survey(ctx context.Context) (Survey, error) {
	return m.survey(ctx, m.cfg.Router.Members())
}

// SurveySelf is like [Manager.Survey], but lists only the local peer. It sends nothing, so it does not wait for
// peers that fail to respond.
func (m *Manager) SurveySelf(ctx context.Context) (Survey, error) {
	return m.survey(ctx, []gossip.Member{m.cfg.Router.Self()})
}

func (m *Manager) survey(ctx context.Context, members []gossip.Member) (Survey, error) {
	if m.isClosed() {
		return Survey{}, errClosed
	}

	passwords := m.cfg.Router.Passwords()
	s := Survey{Self: m.self.Name, Peers: make([]Peer, len(members))}
	var calls errgroup.Group
	calls.SetLimit(maxCalls)
	for i, member := range members {
		calls.Go(func() error {
			p, err := m.ask(ctx, member, passwords)
			if errors.Is(err, gossip.ErrStopped) {
				return err
			}
			if err != nil {
				p = Peer{Identity: peer.Identity{Name: member.Name}, Problem: err.Error()}
			}
			p.Nickname = member.Nickname
			s.Peers[i] = p
			return nil
		})
	}

	// All other failures are in the survey. A stopped bus may have no members left to ask, and an operator would
	// wait for them for ever.
	stopped := cmp.Or(calls.Wait(), gossip.StopError(m.sender))

	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed { // Close has aborted the calls, which says nothing about the peers
		return Survey{}, errClosed
	}
	if stopped != nil {
		return Survey{}, fmt.Errorf("keyring: survey: %w", stopped)
	}
	s.Revoked = m.revoked()
	return s, ctx.Err()
}

func (m *Manager) ask(ctx context.Context, to gossip.Member, passwords [][]byte) (Peer, error) {
	if to.Name == m.self.Name {
		p := m.describe()
		for _, password := range passwords {
			p.Passwords = append(p.Passwords, m.fingerprint(password))
		}
		return p, nil
	}
	req, initiators := request{Nonce: rand.Text()}, []*pake.Initiator(nil)
	for _, password := range passwords {
		i, offer := pake.Start(password, surveyContext(to.Name))
		initiators, req.Offers = append(initiators, i), append(req.Offers, offer)
	}
	var resp response
	if err := m.calls.Call(ctx, to.Name, surveyMethod, req, &resp); err != nil {
		return Peer{}, cmp.Or(errors.Unwrap(err), err) // without the peer's name
	}
	r, err := resp.verify(to.Name, req)
	if err != nil {
		return Peer{}, err
	}
	r.Peer.Passwords = slices.Repeat([]string{"?"}, r.Count)
	if r.Count > 0 && len(r.Answers) < len(req.Offers) {
		r.Peer.Problem = cmp.Or(r.Peer.Problem, "asked too often; try again in a few seconds")
	}
	for i, answer := range r.Answers {
		if match, _, err := initiators[i].Finish(answer); err == nil && match.Index < r.Count {
			r.Peer.Passwords[match.Index] = m.fingerprint(passwords[i])
		}
	}
	return r.Peer, nil
}

func (resp *response) verify(from peer.Name, req request) (r report, err error) {
	if json.Unmarshal(resp.Report, &r) != nil || r.Peer.Identity.Name != from || !r.Peer.responded() ||
		r.Count < 0 || r.Count > pake.MaxPasswords || len(r.Answers) > len(req.Offers) ||
		!ed25519.Verify(r.Peer.Identity.Key[:], signedReport(from, req.Nonce, resp.Report), resp.Signature) {
		return report{}, errors.New("invalid response")
	}
	const maxText = 512
	r.Peer.Problem = r.Peer.Problem[:min(len(r.Peer.Problem), maxText)]
	r.Peer.ReadOnly = r.Peer.ReadOnly[:min(len(r.Peer.ReadOnly), maxText)]
	return r, nil
}

func (m *Manager) fingerprint(password []byte) string {
	mac := hmac.New(sha256.New, m.key.Seed())
	mac.Write(append([]byte("overweave fingerprint 1"), password...))
	return hex.EncodeToString(mac.Sum(nil)[:4])
}

// describe returns the local peer's state without its passwords.
func (m *Manager) describe() Peer {
	p := Peer{Identity: m.self, Operator: m.cfg.Operator}
	if m.cfg.CheckStorage != nil {
		if err := m.cfg.CheckStorage(); err != nil {
			p.ReadOnly = err.Error()
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	p.Rotation, p.Revocation, p.Serial = m.applied, m.stored, m.applied
	for _, o := range m.orders {
		p.Serial = max(p.Serial, o.serial)
	}
	if err := cmp.Or(m.unsaved, m.failure); err != nil {
		p.Problem = err.Error()
	}
	return p
}

// respond handles another peer's survey.
func (m *Manager) respond(_ context.Context, _ peer.Name, req request) (resp response, err error) {
	passwords := m.cfg.Router.Passwords()
	r := report{Peer: m.describe(), Count: len(passwords)}
	if len(passwords) == 0 || !m.mayCompare(len(req.Offers)) {
		req.Offers = nil
	}
	for _, offer := range req.Offers {
		_, answer, err := pake.Respond(passwords, surveyContext(m.self.Name), offer)
		if err != nil {
			return resp, err
		}
		r.Answers = append(r.Answers, answer)
	}
	if resp.Report, err = json.Marshal(r); err == nil {
		resp.Signature = ed25519.Sign(m.key, signedReport(m.self.Name, req.Nonce, resp.Report))
	}
	return resp, err
}

// mayCompare reports whether the rate limit permits n password comparisons, and if so counts them.
// It never permits only some of them, because a partial result would look like different passwords.
// The limit applies to all peers together, because a member can forge the source of a request.
func (m *Manager) mayCompare(n int) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	trial, now := m.comparisons, time.Now()
	for range n {
		if !trial.Allow(now) {
			return false
		}
	}
	m.comparisons = trial
	return true
}
