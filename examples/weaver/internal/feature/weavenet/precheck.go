package weavenet

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/examples/weaver/internal/listeners"
	"github.com/overweave/overweave/examples/weaver/internal/probe"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/internal/kernel/prereq"
	"github.com/overweave/overweave/mesh"
)

const (
	// handshakeTime limits the wait for a Weave Net that hangs. A handshake on this host takes milliseconds.
	handshakeTime = 10 * time.Second
	// maxCopies limits the attempts to read the data file while Weave Net is not writing to it.
	maxCopies = 20
)

// check returns an error if the daemon would fail to start, or could not join the cluster of the Weave Net
// that has locked file.
func (s Successor) check(ctx context.Context, file string) (core.Plan, error) {
	if err := checkWritable(s.Config.Files()); err != nil {
		return core.Plan{}, fmt.Errorf("--db-prefix: %w", err)
	}
	if err := checkBridge(s.Config.Bridge); err != nil {
		return core.Plan{}, err
	}
	if err := checkResolvConf(s.Config); err != nil {
		return core.Plan{}, err
	}

	// The dry run also finds the containers. The kernel caches what that search looks up, which speeds up the start.
	plan, err := s.DryRun()
	if err != nil {
		return plan, err
	}
	if err := s.kernelSettings().Check(ctx); err != nil {
		return plan, err
	}
	if err := checkPorts(plan.Ports, file); err != nil {
		return plan, err
	}
	return plan, checkPassword(ctx, s.Config)
}

func (s Successor) kernelSettings() prereq.Settings {
	c := s.Config
	return prereq.Settings{
		Datapath:       c.Mode == hostnet.ModeFastdp || c.Mode == hostnet.ModeBridgedFastdp,
		BridgedTunnels: c.Mode == hostnet.ModeBridgedVXLAN,
		Masquerade:     c.Expose && !c.NoMasquerade,
		SpoofGuard:     c.SpoofGuard,
		Policies:       s.Policies,
		FlowRecords:    s.FlowRecords,
	}
}

// checkWritable returns an error if the daemon cannot create its files.
func checkWritable(files nodeext.Prefix) error {
	if files == "" {
		return nil
	}
	state, err := files.File(nodeext.StateFile)
	if err != nil {
		return err
	}
	probe, err := os.CreateTemp(filepath.Dir(state), "probe")
	if err != nil {
		return err
	}
	defer os.Remove(probe.Name())
	_, errWrite := probe.Write(make([]byte, os.Getpagesize())) // a full disk still accepts an empty file
	errClose := probe.Close()
	return errors.Join(errWrite, errClose)
}

// checkBridge returns an error if the daemon would create a new bridge, and leave Weave Net's containers on the old bridge.
func checkBridge(name string) error {
	exists, err := device.Exists(name)
	if err == nil && !exists {
		return fmt.Errorf("--weave-bridge: there is no device %s; pass the name of Weave Net's bridge", name)
	}
	return err
}

// checkResolvConf returns an error if containers could not resolve external names. The daemon itself would start,
// and wait for the file to appear.
func checkResolvConf(c core.Config) error {
	if c.NoDNS || c.ResolvConf == "" {
		return nil
	}
	if _, err := os.Stat(c.ResolvConf); err != nil {
		return fmt.Errorf("--resolv-conf: %w", err)
	}
	return nil
}

// checkPorts returns an error unless every port is free, or becomes free when Weave Net exits.
func checkPorts(ports []core.Port, file string) error {
	// The sockets stay open until the end, so that the daemon's own ports conflict with each other too.
	var open []io.Closer
	defer func() {
		for _, socket := range open {
			_ = socket.Close()
		}
	}()

	for i, p := range ports {
		same := func(q core.Port) bool { return q.Protocol == p.Protocol && q.Address == p.Address }
		if first := slices.IndexFunc(ports, same); first < i && !strings.HasSuffix(p.Address, ":0") {
			return fmt.Errorf("%s and %s both use %s", ports[first].Flag, p.Flag, p.Address)
		}
		if p.MayBeTaken {
			continue
		}

		socket, err := listeners.Open(p.Protocol, p.Address)
		switch {
		case err == nil:
			open = append(open, socket)
		case errors.Is(err, syscall.EADDRINUSE):
			err = checkHolders(p, file)
		case errors.Is(err, syscall.EADDRNOTAVAIL) && p.MayBeAbsent:
			err = nil
		}
		if err != nil {
			return fmt.Errorf("%s: listen on %s %s: %w", p.Flag, strings.ToUpper(p.Protocol), p.Address, err)
		}
	}
	return nil
}

// checkHolders returns an error if a port is in use by a program other than Weave Net, which is the process that
// has file open. A process that cannot be seen, as from inside a container, may be Weave Net.
func checkHolders(p core.Port, file string) error {
	want, err := net.ResolveTCPAddr("tcp", p.Address)
	if err != nil {
		return err
	}
	addr := want.AddrPort().Addr().Unmap().WithZone("")
	wildcard := !addr.IsValid() || addr.IsUnspecified()

	var other error
	for _, socket := range listeners.On(p.Protocol, uint16(want.Port)) {
		if !wildcard && !socket.Addr.IsUnspecified() && socket.Addr != addr {
			continue
		}

		holders := socket.Processes()
		isWeaveNet := slices.ContainsFunc(holders, func(p listeners.Process) bool { return p.HasOpen(file) })
		switch {
		case isWeaveNet && !wildcard: // Weave Net's socket already excludes all others from this address
			return nil
		case !isWeaveNet && len(holders) > 0:
			other = listeners.InUseError(holders[0])
		}
	}
	return other
}

// checkPassword tries the daemon's passwords on the local Weave Net, whose peers have the same password.
// Weave Net logs a refused connection, and its cluster learns nothing of it.
func checkPassword(ctx context.Context, c core.Config) error {
	if c.MinSecurity == mesh.SecurityPAKE {
		return errors.New("hosts with Weave Net cannot connect with --min-security pake; pass --min-security legacy until the last host is migrated")
	}

	address, found := peerAddress(c.Port)
	if !found {
		return fmt.Errorf("nothing listens on TCP port %d; pass the --port that Weave Net uses", c.Port)
	}

	ctx, cancel := context.WithTimeout(ctx, handshakeTime)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address.String())
	if err == nil {
		_, err = probe.TryPasswords(ctx, conn, append([][]byte{c.Password}, c.MorePasswords...), c.MinSecurity)
	}

	const remedy = "pass Weave Net's password with --password-file or $" + protection.PasswordVariable
	switch {
	case err == nil:
		return nil
	case errors.Is(err, mesh.ErrNoPassword):
		return errors.New("a password is set, but Weave Net has none; migrate all hosts without a password first")
	case errors.Is(err, mesh.ErrPassword) && len(c.Password) == 0:
		return errors.New("no password is set, but Weave Net has one; " + remedy)
	case errors.Is(err, mesh.ErrPassword):
		return errors.New("the password differs from Weave Net's; " + remedy)
	}
	return fmt.Errorf("try the password on Weave Net: %w", err)
}

// peerAddress returns a local address at which a program accepts connections to a TCP port.
func peerAddress(port uint16) (_ netip.AddrPort, found bool) {
	sockets := listeners.On("tcp", port)
	if len(sockets) == 0 {
		return netip.AddrPort{}, false
	}

	addr := sockets[0].Addr
	if addr.IsUnspecified() {
		addr = netip.AddrFrom4([4]byte{127, 0, 0, 1})
	}
	return netip.AddrPortFrom(addr, port), true
}

// previewImport returns the data that the daemon would import once the running Weave Net has been killed. It
// returns an error if the daemon would start without the addresses that Weave Net has allocated.
func (c Config) previewImport(daemon core.Config, state nodeext.State) (dataFile, error) {
	file := c.lockedFile()
	if file == "" { // Weave Net has just exited
		return importWeaveNet(daemon, c.Import, state, readWeaveNet)
	}

	running, err := readRunning(file)
	if err != nil {
		return dataFile{}, err
	}
	if running.Peer != 0 {
		if err := running.check(daemon); err != nil {
			return dataFile{}, err
		}
	}

	imported, err := importWeaveNet(daemon, c.Import, state, readRunning)
	wanted := running.Peer != 0 && c.Import != "" && daemon.DBPrefix != ""
	if err != nil || !wanted || imported.Peer == running.Peer {
		return imported, err
	}

	own, err := daemon.Files().LoadAllocations()
	switch {
	case err != nil:
		return dataFile{}, err
	case own.Peer == running.Peer:
		return dataFile{}, nil
	case daemon.HasStore():
		return dataFile{}, fmt.Errorf("%s would not be imported, because %s belongs to another peer; move the daemon's files away",
			file, daemon.Files().Path(nodeext.AllocationsFile))
	}
	return dataFile{}, fmt.Errorf("the data of Weave Net would not be imported; pass --import %s", file)
}

// readRunning is like readWeaveNet, but reads a copy, because Weave Net may have locked the file.
func readRunning(file string) (dataFile, error) {
	data, err := readSettled(file)
	if err != nil {
		return dataFile{}, err
	}

	temporary, err := os.CreateTemp("", "weavedata")
	if err != nil {
		return dataFile{}, fmt.Errorf("copy %s: %w", file, err)
	}
	defer os.Remove(temporary.Name())
	_, err = temporary.Write(data)
	if err := errors.Join(err, temporary.Close()); err != nil {
		return dataFile{}, fmt.Errorf("copy %s: %w", file, err)
	}

	w, err := readWeaveNet(temporary.Name())
	if err != nil {
		return dataFile{}, fmt.Errorf("read a copy of %s: %v", file, err) // the remedies for our own files do not apply
	}
	w.file = file
	return w, nil
}

// readSettled reads a file until it has the same contents twice in a row, so that the result does not mix two versions.
func readSettled(file string) ([]byte, error) {
	var previous []byte
	for i := range maxCopies {
		data, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		if i > 0 && bytes.Equal(data, previous) {
			return data, nil
		}
		previous = data
	}
	return nil, fmt.Errorf("%s keeps changing; try again when fewer containers are starting", file)
}
