package install

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/probe"
	"github.com/overweave/overweave/internal/base/srvname"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/overlay/tcp"
)

// Each host decides alone whether to undo a change, so overlapping runs on several hosts can end with
// both the old and the new settings in the cluster. That is harmless if hosts with these settings can
// connect to each other. The checks in this file refuse the other changes before anything restarts.

// Credentials are the settings with which a daemon authenticates its peers.
type Credentials struct {
	Passwords   [][]byte
	MinSecurity mesh.Security // empty means the PAKE
}

// connectsTo reports whether daemons with these two credentials accept each other.
func (c Credentials) connectsTo(other Credentials) bool {
	if len(c.Passwords) == 0 || len(other.Passwords) == 0 {
		return c.admitsPlaintext() && other.admitsPlaintext()
	}

	// Two daemons that both have passwords never fall back to plaintext.
	for _, password := range c.Passwords {
		if slices.ContainsFunc(other.Passwords, func(p []byte) bool { return bytes.Equal(p, password) }) {
			return true
		}
	}
	return false
}

func (c Credentials) admitsPlaintext() bool {
	return len(c.Passwords) == 0 || c.MinSecurity == mesh.SecurityNone
}

// CheckCredentials returns an error if the neighbours of the running daemon, which has the old
// credentials, would refuse the next credentials. It may perform handshakes with the neighbours.
func CheckCredentials(ctx context.Context, running api.Report, old, next Credentials) error {
	if len(running.Router.Connections) == 0 || next.connectsTo(old) {
		return nil
	}

	// The neighbours may be a step ahead of this host, as in the middle of a rotation.
	if next.acceptedBy(ctx, neighbourAddresses(running.Router)) {
		return nil
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}

	switch {
	case len(old.Passwords) == 0:
		return refusal("require a password that its neighbours do not have", "add the password with --min-security none on all hosts first")
	case len(next.Passwords) == 0:
		return refusal("lack the password that its neighbours require", `run "weaver set --min-security none" on all hosts first`)
	}
	return refusal("share no password with its neighbours", `rotate the password as in the guide "Changing the password"`)
}

// CheckHandshakes returns an error if the running daemon has neighbours with the legacy handshake, and its next
// start would require the PAKE.
func CheckHandshakes(running api.Report, next mesh.Security) error {
	var hosts []string
	for _, conn := range running.Router.Connections {
		if conn.Security == mesh.SecurityLegacy {
			hosts = append(hosts, conn.Address.Addr().Unmap().String())
		}
	}
	if next != mesh.SecurityPAKE || len(hosts) == 0 {
		return nil
	}

	return fmt.Errorf("the next start would require the PAKE, and cut this host off from the peers that use the legacy handshake (%s); "+
		"pass --min-security legacy until no host runs Weave Net", Abridge(hosts))
}

// neighbourAddresses returns the addresses at which the neighbours are likely to listen.
func neighbourAddresses(router mesh.Status) (addrs []string) {
	for _, conn := range router.Connections {
		// An inbound connection comes from an ephemeral port. Most clusters listen on one port.
		addr := conn.Address
		if !conn.Outbound {
			addr = netip.AddrPortFrom(addr.Addr(), router.Listen.Port())
		}
		addrs = append(addrs, addr.String())
	}
	return addrs
}

// acceptedBy reports whether at least one of the peers accepts the credentials, and no peer refuses
// them. Peers that cannot be dialled, as behind NAT, are left to the [Trial].
func (c Credentials) acceptedBy(ctx context.Context, addrs []string) bool {
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()

	var accepted atomic.Bool
	handshakes, ctx := errgroup.WithContext(ctx)
	for _, addr := range addrs {
		handshakes.Go(func() error {
			err := c.handshake(ctx, addr)
			if errors.Is(err, mesh.ErrPassword) || errors.Is(err, mesh.ErrIncompatible) {
				return err
			}
			if err == nil {
				accepted.Store(true)
			}
			return nil
		})
	}

	return handshakes.Wait() == nil && accepted.Load()
}

func (c Credentials) handshake(ctx context.Context, addr string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return err
	}

	_, err = probe.TryPasswords(ctx, conn, c.Passwords, c.MinSecurity)
	return err
}

// CheckOverlays returns an error if the running daemon has neighbours, and the next value of --overlays
// keeps none of the overlays that it offers them. An empty list stands for all overlays.
func CheckOverlays(running api.Report, next []string) error {
	if len(running.Router.Connections) == 0 || len(next) == 0 {
		return nil
	}

	// TCP only stands in for another overlay that both ends support.
	old := slices.DeleteFunc(slices.Clone(running.Switch.Overlays), func(name string) bool { return name == tcp.Name })
	if slices.ContainsFunc(old, func(name string) bool { return slices.Contains(next, name) }) {
		return nil
	}

	both := strings.Join(slices.Concat(old, next), ",")
	return refusal("drop every overlay that it shares with its neighbours", fmt.Sprintf(`run "weaver set --overlays %s" on all hosts first`, both))
}

// CheckMove checks a change that replaces the daemon's peers, which must include their ports. It returns
// an error if the daemon also gives up the address that its neighbours dial, and cannot join the new peers.
// Neither end could open a connection then.
func CheckMove(ctx context.Context, running api.Report, listen netip.AddrPort, peers []string, c Credentials) error {
	if len(running.Router.Connections) == 0 || !moves(running.Router.Listen, listen) {
		return nil
	}

	// Only the daemon resolves SRV names, so the Trial has to judge them.
	if slices.ContainsFunc(peers, srvname.Is) || c.acceptedBy(ctx, peers) {
		return nil
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return refusal("leave the address that its neighbours dial, and cannot join its new peers",
		"also list the neighbours' present addresses and ports until all hosts have moved")
}

// moves reports whether a daemon that listens at next can no longer be reached at old.
func moves(old, next netip.AddrPort) bool {
	if old.Port() != next.Port() {
		return true
	}

	isWildcard := func(a netip.Addr) bool { return !a.IsValid() || a.IsUnspecified() }
	if isWildcard(old.Addr()) || isWildcard(next.Addr()) {
		return false
	}
	return old.Addr().Unmap() != next.Addr().Unmap()
}

func refusal(effect, remedy string) error {
	return fmt.Errorf("this host would %s, so nothing was changed; %s, or pass --force and accept an outage until all hosts agree", effect, remedy)
}
