package core

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/mesh/peer"
)

// Feature is an optional part of the daemon, such as the integration with Docker. A feature owns its
// configuration and its flags, and reaches the core only through its [Binding].
type Feature interface {
	// Name identifies the feature in errors.
	Name() string
	// Run does the feature's work until ctx is canceled. It may return nil earlier if there is
	// nothing to do. An error stops the daemon. The core keeps running until Run has returned.
	Run(ctx context.Context) error
}

// A Binding connects a Feature to the core.
type Binding struct {
	feature Feature
	init    func(Daemon) error
}

// Bind returns the binding of a feature. The core calls init once, in the order of the bindings, after
// the core has been built and before any part of it runs. Init registers the feature's hooks and routes.
func Bind(f Feature, init func(Daemon) error) Binding { return Binding{f, init} }

// Preparer is a Feature that has work to do before the core changes anything on the host, such as
// opening a listener that may be in use. [DryRun] calls Prepare too; see Startup.DryRun.
type Preparer interface {
	Prepare(*Startup) error
}

// Startup is the part of the core that exists before the host is changed.
type Startup struct {
	// Config has its defaults applied. Its Name is zero unless the operator has chosen a name.
	Config Config
	Log    *slog.Logger
	// State is the state file, for a Preparer. Later, use Node.Load and Node.Save.
	State nodeext.State
	// Import may be set by a Preparer to give a new peer the name and addresses of its predecessor.
	Import *nodeext.Import
	// DryRun is nil in a real start. In a dry run, a Preparer must change nothing, and should also
	// return the errors that it can foresee in its initialization.
	DryRun *Plan

	closers []func() error
}

// prepare calls the features that are Preparers, and returns the state to import.
func (s *Startup) prepare(state nodeext.State, features []Binding) (*nodeext.Import, error) {
	s.State = state
	for _, b := range features {
		if p, ok := b.feature.(Preparer); ok {
			if err := p.Prepare(s); err != nil {
				return nil, err
			}
		}
	}
	return s.Import, nil
}

// OnClose registers a function to call when the daemon has stopped or has failed to start. The
// functions are called in reverse order.
func (s *Startup) OnClose(f func() error) { s.closers = append(s.closers, f) }

// Listen opens a TCP listener that is closed with the daemon, or returns nil if the address is
// empty. Errors name the flag. If loopback is true, the address must be a loopback address.
// In a dry run, Listen only adds the address to the plan, and returns nil.
func (s *Startup) Listen(flag, address string, loopback bool) (net.Listener, error) {
	if address == "" {
		return nil, nil
	}
	if s.DryRun != nil {
		return nil, s.DryRun.addListener(flag, address, loopback)
	}

	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", flag, err)
	}
	s.closeSocket(l)
	if loopback && !httpapi.IsLoopback(l.Addr()) {
		return nil, notLoopback(flag, address)
	}
	return l, nil
}

func notLoopback(flag, address string) error {
	return fmt.Errorf("%s: %s is not a loopback address; use 127.0.0.1, and --status-addr for monitoring from other hosts", flag, address)
}

// closeSocket closes a socket with the daemon, unless its user has closed it by then.
func (s *Startup) closeSocket(socket io.Closer) {
	s.OnClose(func() error {
		if err := socket.Close(); !errors.Is(err, net.ErrClosed) {
			return err
		}
		return nil
	})
}

func (s *Startup) close() error {
	var errs []error
	for _, f := range slices.Backward(s.closers) {
		errs = append(errs, f())
	}
	return errors.Join(errs...)
}

// Services are the parts of the core. The fields do not change after the features have been
// initialized, and the parts are safe for concurrent use.
type Services struct {
	Startup
	node.Parts

	Node        *node.Node
	Ext         nodeext.Node // only for Weave Net compatibility and Docker's driver
	Mode        hostnet.Mode // in use; Config.Mode may be empty
	Attachments Attachments
	Owners      *OwnerRegistry
	Mux         *http.ServeMux // routes of the control socket

	Hooks Hooks

	started time.Time
}

// Hooks let features extend the core. Add hooks only while the feature is initialized. Node.Hook adds the hooks for attachments.
type Hooks struct {
	// Report adds to the reports whose query selects Problems. Status, check, watch and the metrics use such reports.
	Report []func(*api.Report)
	// Ready returns an error while a new container would not get a working network.
	Ready []func() error
	// StatusProbe is for a manifest whose readiness probe requests Weave Net's /status. While it
	// returns an error, that request fails at --weave-addr. It may be nil.
	StatusProbe func() error
	// Control wraps the handler of the control socket, which listens at addr.
	Control []func(addr net.Addr, next http.Handler) http.Handler
	// HostExists is as in fastdp.Config. It may be nil.
	HostExists func(netip.Addr) bool
	// FindAbsent returns the absent hosts that have a name or a nickname, so that the operator can remove a host
	// that owns no addresses. It may be nil.
	FindAbsent func(ctx context.Context, text string) []peer.Name
	// Removed is called with the hosts that the operator has declared gone for good.
	Removed []func(...peer.Name)
}
