// Package security is the feature that follows the password file, and that carries out the operator's
// orders to rotate the password or to revoke peers. It also keeps a restart from losing the password, and
// remembers the absent hosts that a rotation would lock out.
package security

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"net/http"
	"slices"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/internal/base/group"
	"github.com/overweave/overweave/internal/format/passwordfile"
	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/record"
)

const (
	surveyPath  = "/keyring/survey"
	ordersPath  = "/keyring/orders"
	acceptsPath = "/keyring/accepts"
	absentPath  = "/keyring/absent"
	retirePath  = "/keyring/retired"
	stateKey    = "keyring"

	selfParameter = "self" // limits a survey to the daemon itself
)

// Config configures the feature.
type Config struct {
	// File is the password file. Its path is empty if there is no file.
	File passwordfile.File
	// Contents is what File held when the core's passwords were taken from it.
	Contents passwordfile.Contents
	// SettingsFile is the file of settings from which the password comes, if there is no password file. It may be empty.
	SettingsFile string
	// Operator is the key with which orders must be signed. If it is zero, the daemon takes no orders.
	Operator peer.Key
	// WeaveNet implies Weave Net's level of security, as a takeover does. Weave Net's manifest sets it.
	WeaveNet bool
	// Joining is set if the host joins a cluster whose password it cannot choose, so that a guessable password
	// must not stop it.
	Joining bool
}

// SecretFile returns the path of the file that holds the password, or "" if it is unknown.
func (c Config) SecretFile() string { return cmp.Or(c.File.Path, c.SettingsFile) }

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
	policies  func() bool
	previous  protections // set by Prepare
	passwords *passwords
	manager   *keyring.Manager
	router    core.Router
	hosts     *hostLog
	absent    *absentFinder
}

// New returns the feature. policies reports whether the daemon enforces network policies, and is called in Init.
func New(c Config, policies func() bool) *Feature { return &Feature{cfg: c, policies: policies} }

// Name implements [core.Feature].
func (*Feature) Name() string { return "security" }

// storedOrders is the keyring's [record.Store]. The keyring has only one record, which the daemon's
// state file holds under stateKey.
type storedOrders struct{ records core.Records }

func (s storedOrders) Load(record.Key) ([]byte, error) {
	var data json.RawMessage
	_, err := s.records.Load(stateKey, &data)
	return data, err
}

func (s storedOrders) Save(_ record.Key, data []byte) error {
	return s.records.Save(stateKey, json.RawMessage(data))
}

// Init applies the stored revocations before the first peer can connect.
func (f *Feature) Init(s Daemon) (err error) {
	f.passwords = newPasswords(s.Router(), f.cfg.File, f.cfg.Contents, s.Config().AcceptsWeak(), s.Log())
	f.manager, err = keyring.New(keyring.Config{
		Router: f.passwords, Store: storedOrders{s}, Operator: f.cfg.Operator,
		CheckStorage: f.passwords.checkStorage, Log: s.Log(),
	})
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			_ = f.manager.Close()
		}
	}()

	gaps := func() []api.ProtectionGap {
		return append(f.passwords.gaps(), FileGaps(f.cfg.SecretFile(), f.passwords.acceptsWeak)...)
	}
	s.Hooks().Report = append(s.Hooks().Report, func(r *api.Report) { r.Gaps = slices.Concat(r.Gaps, gaps()) })
	s.Hook(node.Hooks{Problems: func() []problem.Problem { return problems.OfGaps(gaps()) }})

	s.Mux().HandleFunc("GET "+surveyPath, func(w http.ResponseWriter, r *http.Request) {
		ask := f.manager.Survey
		if r.URL.Query().Has(selfParameter) {
			ask = f.manager.SurveySelf
		}

		if survey, err := ask(r.Context()); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		} else {
			httpapi.WriteJSON(w, survey)
		}
	})
	s.Mux().HandleFunc("POST "+ordersPath, core.Handle(func(ctx context.Context, order []byte) (struct{}, error) {
		return struct{}{}, f.manager.Submit(ctx, order)
	}, func([]byte) string { return "the order to be stored" }))
	s.Mux().HandleFunc("POST "+acceptsPath, core.Handle(func(_ context.Context, hash digest) (bool, error) {
		return slices.ContainsFunc(f.passwords.Router.Passwords(), func(p []byte) bool { return sha256.Sum256(p) == hash }), nil
	}, func(digest) string { return "the list of passwords" }))

	if err := f.initHosts(s); err != nil {
		return err
	}
	return f.recordProtection(s)
}

// initHosts loads the hosts of earlier runs, and offers the absent hosts to the commands.
func (f *Feature) initHosts(s Daemon) (err error) {
	f.router = s.Router()
	f.hosts = loadHostLog(f.router.Self().Name, s, s.Log())
	f.absent, err = newAbsentFinder(f.router, f.hosts)
	if err != nil {
		return err
	}

	s.Hooks().FindAbsent = f.absent.find
	s.Hooks().Removed = append(s.Hooks().Removed, f.hosts.retire)

	s.Mux().HandleFunc("GET "+absentPath, func(w http.ResponseWriter, r *http.Request) {
		if hosts, err := f.absent.list(r.Context()); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		} else {
			httpapi.WriteJSON(w, hosts)
		}
	})
	s.Mux().HandleFunc("POST "+retirePath, core.Handle(func(_ context.Context, names []peer.Name) (struct{}, error) {
		f.hosts.retire(names...)
		return struct{}{}, nil
	}, func([]peer.Name) string { return "the list of hosts to be stored" }))
	return nil
}

// Run implements [core.Feature].
func (f *Feature) Run(ctx context.Context) error {
	g := group.New(ctx)
	g.Service("keyring", f.manager.Run)
	g.Service("absent hosts", f.absent.calls.Run)
	g.Service("list of hosts", f.hosts.keepStored)
	g.Every(clockInterval, f.hosts.readClock)
	g.Task("hosts in the mesh", func(ctx context.Context) error {
		f.hosts.follow(f.router.WatchPeers(ctx))
		return nil
	})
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

// SurveySelf is like [Client.Survey], but asks no other host. A daemon of release 0.9 responds with all hosts.
func (c Client) SurveySelf(ctx context.Context) (s keyring.Survey, err error) {
	err = c.API.Call(ctx, http.MethodGet, surveyPath+"?"+selfParameter, nil, &s)
	return s, err
}

// Submit implements [keyring.Cluster].
func (c Client) Submit(ctx context.Context, order []byte) error {
	return c.API.Call(ctx, http.MethodPost, ordersPath, order, nil)
}

// A digest stands for a password that the daemon is not meant to learn yet.
type digest = [sha256.Size]byte

// Accepts reports whether the daemon has a password. It reports false for a daemon of release 0.9, which cannot tell.
func (c Client) Accepts(ctx context.Context, password string) (accepted bool, err error) {
	err = c.API.Call(ctx, http.MethodPost, acceptsPath, sha256.Sum256([]byte(password)), &accepted)
	if api.CodeOf(err) == api.CodeUnknownRequest {
		return false, nil
	}
	return accepted, err
}

// Absent returns the hosts that are away, according to all members of the mesh.
func (c Client) Absent(ctx context.Context) (hosts []AbsentHost, err error) {
	err = c.API.Call(ctx, http.MethodGet, absentPath, nil, &hosts)
	return hosts, err
}

// Retire ends the records of absent hosts. A host that returns is remembered again.
func (c Client) Retire(ctx context.Context, names []peer.Name) error {
	return c.API.Call(ctx, http.MethodPost, retirePath, names, nil)
}
