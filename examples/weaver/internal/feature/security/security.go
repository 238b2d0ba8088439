// Package security is the feature that follows the password file, and that carries out the operator's
// orders to rotate the password or to revoke peers. It also keeps a restart from losing the password.
package security

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/engine/group"
	"github.com/overweave/overweave/internal/format/passwordfile"
	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/mesh/peer"
)

const (
	surveyPath = "/keyring/survey"
	ordersPath = "/keyring/orders"
	stateKey   = "keyring"
)

// Config configures the feature.
type Config struct {
	// File is the password file. Its path is empty if there is no file.
	File passwordfile.File
	// Contents is what File held when the core's passwords were taken from it.
	Contents passwordfile.Contents
	// Operator is the key with which orders must be signed. If it is zero, the daemon takes no orders.
	Operator peer.Key
}

// AddFlags defines the feature's flags of the launch command, which set c.
func (c *Config) AddFlags(s *userinput.FlagSet) {
	userinput.Var(s, &c.Operator, "operator-key", "", "public key that may revoke peers and rotate the password; see 'weaver operator-key'", parseKey)
}

func parseKey(text string) (k peer.Key, err error) {
	err = k.UnmarshalText([]byte(text))
	return k, err
}

// Feature implements [core.Feature].
type Feature struct {
	cfg       Config
	policies  bool
	previous  protection // set by Prepare
	passwords *passwords
	manager   *keyring.Manager
}

// New returns the feature. policies reports whether the daemon enforces network policies.
func New(c Config, policies bool) *Feature { return &Feature{cfg: c, policies: policies} }

// Name implements [core.Feature].
func (*Feature) Name() string { return "security" }

// Init applies the stored revocations before the first peer can connect.
func (f *Feature) Init(s Daemon) (err error) {
	var state json.RawMessage
	if _, err := s.Load(stateKey, &state); err != nil {
		return fmt.Errorf("read the stored revocations: %w", err)
	}
	f.passwords = newPasswords(s.Router(), f.cfg.File, f.cfg.Contents, s.Log())
	f.manager, err = keyring.New(keyring.Config{
		Bus: s.Router(), Router: f.passwords, IdentityKey: s.IdentityKey(), Operator: f.cfg.Operator,
		State: state, SaveState: func(b []byte) error { return s.Save(stateKey, json.RawMessage(b)) },
		CheckStorage: f.passwords.checkStorage, Log: s.Log(),
	})
	if err != nil {
		return err
	}
	s.Hooks().Report = append(s.Hooks().Report, func(r *api.Report) { r.Gaps = slices.Concat(r.Gaps, f.passwords.gaps()) })
	s.Hook(node.Hooks{Problems: func() []problem.Problem { return problems.OfGaps(f.passwords.gaps()) }})
	s.Mux().HandleFunc("GET "+surveyPath, func(w http.ResponseWriter, r *http.Request) {
		if survey, err := f.manager.Survey(r.Context()); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		} else {
			httpapi.WriteJSON(w, survey)
		}
	})
	s.Mux().HandleFunc("POST "+ordersPath, core.Handle(func(ctx context.Context, order []byte) (struct{}, error) {
		return struct{}{}, f.manager.Submit(ctx, order)
	}, func([]byte) string { return "the order to be stored" }))
	return f.recordProtection(s)
}

// Run implements [core.Feature].
func (f *Feature) Run(ctx context.Context) error {
	g := group.New(ctx)
	g.Service("keyring", f.manager.Run)
	if f.passwords.watched {
		g.Every(pollInterval, f.passwords.poll)
	}
	return g.Wait()
}

// Client implements [keyring.Cluster] via the control socket.
type Client struct{ API *api.Client }

// Survey implements [keyring.Cluster].
func (c Client) Survey(ctx context.Context) (s keyring.Survey, err error) {
	err = c.API.Call(ctx, http.MethodGet, surveyPath, nil, &s)
	return s, err
}

// Submit implements [keyring.Cluster].
func (c Client) Submit(ctx context.Context, order []byte) error {
	return c.API.Call(ctx, http.MethodPost, ordersPath, order, nil)
}
