package core

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"

	"github.com/overweave/overweave/examples/weaver/internal/httpapi"
	"github.com/overweave/overweave/examples/weaver/internal/listeners"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
)

// Plan describes what a daemon would use on this host.
type Plan struct {
	Mode  hostnet.Mode
	Ports []Port
}

// Port is an address on which a daemon would listen.
type Port struct {
	Flag     string // the flag that chooses the address
	Protocol string // "tcp" or "udp"
	Address  string // host:port

	// MayBeAbsent is set if the daemon starts although the host does not have the IP address yet.
	MayBeAbsent bool
	// MayBeTaken is set if the daemon starts although another program listens there.
	MayBeTaken bool
}

// DryRun returns the error with which [Run] would refuse to start, while another daemon may still be forwarding. It
// leaves the devices, the rules and the stored state alone. It does not try the ports, but lists them in the plan.
func DryRun(ctx context.Context, c Config, features ...Binding) (Plan, error) {
	c.Log = slog.New(slog.DiscardHandler) // the start logs the same
	plan := Plan{Ports: c.nodePorts()}
	s := &Startup{Config: c, Log: c.Log, DryRun: &plan}
	if err := s.planControlSocket(); err != nil {
		return plan, err
	}

	config := nodeConfig(c, nil)
	config.Ext.Prepare = func(state nodeext.State) (*nodeext.Import, error) { return s.prepare(state, features) }
	config.Ext.DryRun = func(mode string) { plan.Mode = hostnet.Mode(mode) }

	_, err := node.Join(ctx, config)
	return plan, Reword(err)
}

// nodePorts returns the fixed ports of the node. The node does without the other ports if they are in use.
func (c Config) nodePorts() (list []Port) {
	peers := netip.AddrPortFrom(c.Host, c.Port).String()
	_, err := netip.ParseAddrPort(c.DNSListen)
	fixedDNS := err == nil && !c.NoDNS

	for _, protocol := range []string{"tcp", "udp"} {
		list = append(list, Port{Flag: "--port", Protocol: protocol, Address: peers})
		if fixedDNS {
			list = append(list, Port{
				Flag:        "--dns-listen-address",
				Protocol:    protocol,
				Address:     c.DNSListen,
				MayBeAbsent: true,
				MayBeTaken:  c.DNSListen == overlayip.ResolverWildcard,
			})
		}
	}
	return list
}

// planControlSocket checks the control socket without opening it, because clients take an open socket for a started daemon.
func (s *Startup) planControlSocket() error {
	address := s.Config.HTTPAddr
	if !filepath.IsAbs(address) {
		_, err := s.Listen("--http-addr", address, false)
		return err
	}

	if _, err := listeners.PrepareControlSocket(address); err != nil {
		return err
	}
	if err := listeners.CheckDirectory(address); err != nil {
		return fmt.Errorf("control socket: %w", err)
	}
	return nil
}

// addListener is the dry run of [Startup.Listen].
func (p *Plan) addListener(flag, address string, loopback bool) error {
	addr, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return fmt.Errorf("%s: %w", flag, err)
	}
	if loopback && !httpapi.IsLoopback(addr) {
		return notLoopback(flag, address)
	}

	p.Ports = append(p.Ports, Port{Flag: flag, Protocol: "tcp", Address: addr.String()})
	return nil
}
