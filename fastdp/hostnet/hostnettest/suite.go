package hostnettest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// Subject is a machine under test, with the means to observe it. It must not have the default bridge at first.
type Subject struct {
	// Open is like [hostnet.Open].
	Open func(hostnet.Config) (hostnet.Wiring, error)
	// Mode is the mode in which the suite opens its hosts. It is required.
	Mode hostnet.Mode
	// NewNetNS creates a namespace whose only device is a loopback device that is up. destroy returns when
	// the namespace's interfaces are gone.
	NewNetNS func() (netns string, destroy func())
	// AddTAP is like [Machine.AddTAP]. If it is nil, the suite skips the tests of virtual machines.
	AddTAP func(name string)
	// Devices and Routes are like the methods of [Machine].
	Devices func(netns string) []Device
	Routes  func(netns string) []Route
}

// TestWiring checks that the hosts of a machine accept and refuse the same requests as [hostnet.Host] on Linux,
// with the same effects. It calls newSubject once for each subtest, and removes the subtest's devices afterwards.
func TestWiring(t *testing.T, newSubject func(*testing.T) Subject) {
	for _, test := range []struct {
		name string
		run  func(*suite)
	}{
		{"AttachAndDetach", (*suite).attachAndDetach},
		{"AttachAgain", (*suite).attachAgain},
		{"TwoInterfaces", (*suite).twoInterfaces},
		{"Conflicts", (*suite).conflicts},
		{"ContainerExits", (*suite).containerExits},
		{"Networks", (*suite).networks},
		{"TAP", (*suite).tap},
		{"ExistingTAP", (*suite).existingTAP},
		{"Concurrent", (*suite).concurrent},

		{"RefusedAttach", (*suite).refusedAttach},
		{"OddAttach", (*suite).oddAttach},
		{"RefusedDetach", (*suite).refusedDetach},
		{"SmallMTU", (*suite).smallMTU},

		{"RefusedOpen", (*suite).refusedOpen},
		{"Expose", (*suite).expose},
		{"Restart", (*suite).restart},
		{"Store", (*suite).store},
		{"AfterClose", (*suite).afterClose},
		{"DataPlane", (*suite).dataPlane},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := &suite{T: t, Subject: newSubject(t)}
			t.Cleanup(s.cleanUp)
			s.open(hostnet.Config{})
			test.run(s)
		})
	}
}

var (
	self        = overlay.Local{Name: 0x020000000001}
	allNetworks = netip.MustParsePrefix("10.64.0.0/12")
	first       = netip.MustParsePrefix("10.32.0.1/12")
	second      = netip.MustParsePrefix("10.32.0.2/12")
)

// A suite is the state of one subtest.
type suite struct {
	*testing.T
	Subject

	host         hostnet.Wiring // nil while no host is open
	stopDatapath func()         // nil unless the host's datapath runs
}

// config adds the peer and the mode to c, unless c has them.
func (s *suite) config(c hostnet.Config) hostnet.Config {
	if c.Peer.Name == 0 {
		c.Peer.Name = self.Name
	}
	if c.Mode == "" {
		c.Mode = s.Mode
	}
	return c
}

// open opens a host that is ready for Attach.
func (s *suite) open(c hostnet.Config) {
	s.Helper()

	h, err := s.Open(s.config(c))
	if err != nil {
		s.Fatalf("Open: %v", err)
	}
	s.host = h

	if s.Mode == hostnet.ModeFastdp {
		s.runDatapath()
	}
}

func (s *suite) runDatapath() {
	s.Helper()

	d, err := s.host.NewDatapath(fastdp.Config{Forwarder: vswitch.NewForwarder(self.Name)})
	if err != nil {
		s.Fatalf("NewDatapath: %v", err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- d.Run(ctx) }()
	s.stopDatapath = func() {
		cancel()
		if err := <-ended; err != nil {
			s.Errorf("run the datapath: %v", err)
		}
	}

	for !d.Status().Running && len(ended) == 0 {
		time.Sleep(time.Millisecond)
	}
}

func (s *suite) close() {
	s.Helper()

	if s.stopDatapath != nil {
		s.stopDatapath()
		s.stopDatapath = nil
	}
	if err := s.host.Close(); err != nil {
		s.Errorf("Close: %v", err)
	}
	s.host = nil
}

func (s *suite) reopen(c hostnet.Config) {
	s.Helper()
	s.close()
	s.open(c)
}

// cleanUp removes the devices. It uses a new host, which does not know the containers that have exited.
func (s *suite) cleanUp() {
	if s.host != nil {
		s.close()
	}
	s.open(hostnet.Config{})

	ports, err := s.host.Ports()
	for _, port := range ports {
		err = errors.Join(err, s.host.Detach(context.Background(), port))
	}
	if err := errors.Join(err, s.host.Expose(hostnet.Exposure{})); err != nil {
		s.Errorf("take everything off the bridge: %v", err)
	}

	s.close()
	s.wantNoInterface("", hostnet.DefaultBridge)
}

func (s *suite) requireTAP() {
	if s.AddTAP == nil {
		s.Skip("Subject.AddTAP is not set")
	}
}

func (s *suite) attach(a hostnet.Attachment) net.HardwareAddr {
	s.Helper()
	mac, err := s.host.Attach(s.Context(), a)
	if err != nil || len(mac) != 6 {
		s.Fatalf("Attach(%+v) = %v, %v", a, mac, err)
	}
	return mac
}

// refuse checks that Attach fails, with an error that wraps want unless want is nil.
func (s *suite) refuse(ctx context.Context, a hostnet.Attachment, want error) {
	s.Helper()
	_, err := s.host.Attach(ctx, a)
	s.wantError(fmt.Sprintf("Attach(%+v)", a), err, want)
}

// wantError checks that a call has failed, with an error that wraps want unless want is nil.
func (s *suite) wantError(call string, err, want error) {
	s.Helper()
	if err == nil {
		s.Errorf("%s succeeded, want an error", call)
	} else if want != nil && !errors.Is(err, want) {
		s.Errorf("%s = %v, want an error that wraps %v", call, err, want)
	}
}

func (s *suite) detach(port string) {
	s.Helper()
	if err := s.host.Detach(s.Context(), port); err != nil {
		s.Fatalf("Detach(%s): %v", port, err)
	}
}

func (s *suite) wantPorts(want ...string) {
	s.Helper()
	if ports, err := s.host.Ports(); err != nil || !slices.Equal(ports, want) {
		s.Errorf("Ports() = %v, %v, want %v", ports, err, want)
	}
}

func (s *suite) device(netns, name string) (_ Device, exists bool) {
	for _, d := range s.Devices(netns) {
		if d.Name == name {
			return d, true
		}
	}
	return Device{}, false
}

// wantAddresses checks the addresses of a device, in any order.
func (s *suite) wantAddresses(netns, iface string, want ...netip.Prefix) {
	s.Helper()

	d, exists := s.device(netns, iface)
	sorted := func(list []netip.Prefix) []netip.Prefix {
		return slices.SortedFunc(slices.Values(list), netip.Prefix.Compare)
	}
	if !exists || !slices.Equal(sorted(d.Addresses), sorted(want)) {
		s.Errorf("%s has addresses %v (exists: %t), want %v", iface, d.Addresses, exists, want)
	}
}

// wantRoutes checks the routes of a namespace, written like "0.0.0.0/0 via 10.32.0.2, 10.32.0.0/12".
func (s *suite) wantRoutes(netns, want string) {
	s.Helper()

	var routes []string
	for _, r := range s.Routes(netns) {
		text := r.Destination.String()
		if r.Gateway.IsValid() {
			text += " via " + r.Gateway.String()
		}
		routes = append(routes, text)
	}
	if got := strings.Join(routes, ", "); got != want {
		s.Errorf("routes are %q, want %q", got, want)
	}
}

func (s *suite) wantNoInterface(netns, iface string) {
	s.Helper()
	if _, exists := s.device(netns, iface); exists {
		s.Errorf("%s exists in %q", iface, netns)
	}
}

// prefixes parses a list that is separated by spaces.
func prefixes(text string) (list []netip.Prefix) {
	for field := range strings.FieldsSeq(text) {
		list = append(list, netip.MustParsePrefix(field))
	}
	return list
}
