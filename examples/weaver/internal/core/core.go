// Package core is the core of the weaver daemon: a [node.Node] with a control socket and a report. Start
// reading at [Run].
//
// Everything that concerns a particular container runtime or client is a [Feature]. Features import
// the core; the core never imports a feature.
package core

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/base/group"
	"github.com/overweave/overweave/mesh"
)

// RenamedError is returned by [Run] if another running peer has the name of this peer. The daemon has
// given up that name and its addresses; run it again with the new name.
type RenamedError = nodeext.RenamedError

// Run runs a daemon with the given features until ctx is canceled or a part of the daemon fails.
// The configuration must come from [Config.WithDefaults].
//
// If the daemon fails to start, Run reverts its changes to the host. Once it has started, the bridge
// and the interfaces of containers outlive it, so that containers stay attached across a restart. A
// bridge without containers is removed, unless the host has an address on it.
func Run(ctx context.Context, c Config, features ...Binding) error {
	socket := new(controlSocket)
	features = append([]Binding{Bind(socket, socket.init)}, features...)
	s, err := Open(context.WithoutCancel(ctx), c, node.Join, features...)
	if err != nil {
		return err
	}
	host := s.Node.StatusOf(snapshot.Sections{}).Host
	c.Log.Info("started", "version", c.Version, "bridge", host.Bridge, "mode", host.Mode, "encrypted", len(c.Password) > 0)
	logProtection(c)
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	g := group.New(ctx)
	g.Task("node", func(ctx context.Context) error {
		_ = s.Node.Wait(ctx) // Close returns the cause
		stop()
		return nil
	})
	for _, b := range features {
		g.Task(b.feature.Name(), b.feature.Run)
	}
	err = g.Wait() // the features stop first, because they use the node
	if err = errors.Join(err, s.Close()); errors.Is(err, mesh.ErrPassword) {
		if surplus := PasswordSurplus(string(c.Password)); surplus != "" {
			return fmt.Errorf("%w; the password of this host has %s", err, surplus)
		}
	}
	return err
}

// Open starts a node with join, and initializes the features without running them. The caller must close the result.
func Open(ctx context.Context, c Config, join func(context.Context, node.Config) (*node.Node, error), features ...Binding) (*Services, error) {
	s := &Services{Startup: Startup{Config: c, Log: c.Log}, started: time.Now()}
	config := nodeConfig(c, func(addr netip.Addr) bool { return s.Hooks.HostExists != nil && s.Hooks.HostExists(addr) })
	config.Setup = func(n *node.Node) error { return s.init(n, features) }
	config.Ext.Prepare = func(state nodeext.State) (*nodeext.Import, error) { return s.prepare(state, features) }
	config.Ext.Built = func(ext nodeext.Node) { s.Ext = ext }
	if _, err := join(ctx, config); err != nil {
		return nil, errors.Join(Reword(err), s.close())
	}
	return s, nil
}

func (s *Services) init(n *node.Node, features []Binding) error {
	s.Node, s.Parts, s.Attachments = n, n.Parts(), Attachments{s}
	s.Mode, s.Owners = n.StatusOf(snapshot.Sections{}).Host.Mode, newOwnerRegistry(n, s.Ext.Foreign)
	s.Mux = controlAPI{s}.routes()
	n.Hook(node.Hooks{Problems: s.problems})
	for _, b := range features {
		if err := b.init(s.Daemon()); err != nil {
			return err
		}
	}
	return nil
}

// Close releases the features' resources, and then stops the node.
func (s *Services) Close() error { return errors.Join(s.close(), Reword(s.Node.Close())) }
