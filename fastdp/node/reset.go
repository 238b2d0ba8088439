package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"

	"github.com/overweave/overweave/fastdp/node/internal/hostaddr"
	"github.com/overweave/overweave/fastdp/node/internal/machine"
	"github.com/overweave/overweave/fastdp/node/internal/store"
	"github.com/overweave/overweave/fastdp/node/nodeext"
)

// Reset removes the kernel state of a stopped node from this host: the interfaces of its workloads,
// the bridge with its firewall rules, the tunnels and their encryption. It fails while the node is
// running.
//
// Reset uses c.Dir, and the bridge and the port that c.Tune sets. It keeps the files, because they hold the host's
// share of the address range. To retire a host, call [Node.Leave] first, and delete c.Dir afterwards.
func Reset(ctx context.Context, c Config) (err error) {
	m, err := machine.Of(&c.machineField)
	if err != nil {
		return err
	}
	options, err := c.options(m)
	if err = cmp.Or(err, ctx.Err()); err != nil {
		return err
	}
	s, err := c.settings()
	if err != nil {
		return err
	}
	state, err := store.Open(options.Prefix)
	if err != nil {
		return explain(err, options.Terms)
	}
	defer func() { err = errors.Join(err, state.Close()) }()
	if options.Inspect != nil {
		return options.Inspect(state)
	}

	port := s.Mesh.Listen.Port()
	if err := checkStopped(m, options, state, port); err != nil {
		return err
	}
	if options.Migrate != nil {
		return options.Migrate(state)
	}
	if err := removeDevices(m, s.Host.Bridge, state); err != nil {
		return err // a tunnel that remains must keep its encryption
	}
	return m.ResetEncryption(port + 1)
}

// checkStopped returns an error if a node with other files seems to be running.
func checkStopped(m *machine.Machine, options nodeext.Options, state *store.Store, port uint16) error {
	if options.Prepare != nil {
		if _, err := options.Prepare(state); err != nil {
			return err
		}
	}
	listen := func() (io.Closer, error) { return net.ListenPacket("udp", fmt.Sprintf(":%d", port)) }
	if h := m.Underlay; h != nil {
		listen = func() (io.Closer, error) { return h.ListenUDP(netip.AddrPortFrom(h.Addr, port)) }
	}
	var socket io.Closer
	err := awaitRelease(func() (err error) {
		socket, err = listen()
		return err
	})
	if err != nil {
		return fmt.Errorf("a daemon seems to be running, because its port is in use (%w); stop it first", err)
	}
	return socket.Close()
}

// removeDevices removes the devices and firewall rules of previous runs and of Weave Net.
func removeDevices(m *machine.Machine, bridge string, state *store.Store) error {
	lock, err := m.Lock(bridge)
	if err != nil {
		return err
	}
	defer lock.Close()
	attached, err := state.Attachments()
	errs := []error{err}
	for _, att := range attached {
		var err error
		if !att.TAP || m.IsGuest(att.Port) { // a hypervisor may have given the name to another device
			err = m.RemovePair(att.Port)
		}
		if err == nil { // otherwise the next reset needs the record
			err = state.DeleteAttachment(att.ID)
		}
		errs = append(errs, err)
	}
	errs = append(errs, hostaddr.Reset(state, m.RemoveAddress), state.Set(store.KeyRoutes, nil), state.Set(store.KeyRestrictions, nil))
	errs = append(errs, state.Set(store.KeyRestart, nil), state.Set(store.KeyAnswers, nil), state.Set(store.KeyOpenAnswers, nil), state.RemoveNamesFile())
	errs = append(errs, state.ClearParkedAnswers())
	links, err := m.ReadLinks()
	if err != nil {
		return errors.Join(append(errs, err)...)
	}
	for _, port := range links.Containers(bridge) { // their records are lost, or in another state file
		errs = append(errs, m.RemovePair(port))
	}
	leftovers, err := hostaddr.FindLeftovers(m, bridge, nil)
	for _, l := range leftovers {
		errs = append(errs, m.RemovePair(l.Port))
	}
	errs = append(errs, err, m.ResetBridge(bridge, links, state.Wiring(), state.SetWiring))
	return errors.Join(append(errs, state.ForgetDevices())...)
}
