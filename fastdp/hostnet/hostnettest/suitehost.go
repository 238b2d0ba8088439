package hostnettest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/record"
	"github.com/overweave/overweave/mesh/vswitch"
)

// This file tests a host's own life: opening, exposing, restarting and closing it.

func (s *suite) refusedOpen() {
	refuse := func(c hostnet.Config, want error) {
		s.Helper()
		h, err := s.Open(c)
		s.wantError(fmt.Sprintf("Open(%+v)", c), err, want)
		if err == nil {
			_ = h.Close() // the test has failed already
		}
	}

	refuse(s.config(hostnet.Config{}), hostnet.ErrInUse)
	refuse(s.config(hostnet.Config{Peer: overlay.Local{Name: 2}}), hostnet.ErrInUse)
	refuse(hostnet.Config{Bridge: "other"}, nil)

	netns, _ := s.NewNetNS()
	s.attach(hostnet.Attachment{Port: "port1", NetNS: netns})

	for _, c := range []hostnet.Config{
		{Bridge: "lo"},
		{Bridge: "port1"},
		{Bridge: "a b"},
		{Bridge: "other", Mode: "fast"},
		{Bridge: "other", MTU: 67},
		{Bridge: "other", MTU: 65536},
		{Bridge: "other", MTU: 1279, IPv6: true},
		{Bridge: "other", Networks: netip.MustParsePrefix("fd00::/48")},
		{Bridge: "other", RAGuard: true, NoRAGuard: true},
		{Bridge: "other", Mode: hostnet.ModeFastdp, SpoofGuard: true},
		{Bridge: "other", Peer: overlay.Local{Listen: netip.MustParseAddrPort("0.0.0.0:65535")}},
		{Bridge: "other", Peer: overlay.Local{Name: 0x010000000001}}, // no bridge can have a group address
	} {
		refuse(s.config(c), nil)
		s.wantNoInterface("", "other")
	}

	if s.AddTAP != nil {
		s.AddTAP(wiring.NamesFor("other").TAP)
		refuse(s.config(hostnet.Config{Bridge: "other"}), nil)
	}
}

func (s *suite) expose() {
	expose := func(addrs ...netip.Prefix) {
		s.Helper()
		if err := s.host.Expose(hostnet.Exposure{Addresses: addrs}); err != nil {
			s.Fatalf("Expose(%v): %v", addrs, err)
		}
	}

	expose(first, first)
	s.wantAddresses("", hostnet.DefaultBridge, first)
	s.wantRoutes("", "10.32.0.0/12")

	for _, e := range []hostnet.Exposure{
		{Addresses: []netip.Prefix{second, {}}},
		{Addresses: prefixes("ff02::1/64")},
		{Routes: []hostnet.Route{{}}},
		{Routes: []hostnet.Route{{Prefix: first, Members: netip.MustParsePrefix("fd00::/64")}}},
		{Restrictions: hostnet.Restrictions{NoExit: map[netip.Prefix][]netip.Prefix{{}: {first}}}},
	} {
		s.wantError(fmt.Sprintf("Expose(%+v)", e), s.host.Expose(e), nil)
		s.wantAddresses("", hostnet.DefaultBridge, first)
	}

	expose(second)
	s.wantAddresses("", hostnet.DefaultBridge, second)

	// A host stays exposed until a later host says otherwise.
	s.reopen(hostnet.Config{})
	s.reopen(hostnet.Config{})
	s.wantAddresses("", hostnet.DefaultBridge, second)
	expose(first)
	s.wantAddresses("", hostnet.DefaultBridge, first)
	expose()
	s.wantAddresses("", hostnet.DefaultBridge)
}

func (s *suite) restart() {
	s.close()
	s.wantNoInterface("", hostnet.DefaultBridge)

	s.open(hostnet.Config{MTU: 1300})
	s.wantStatus(1300, false)
	netns, destroy := s.NewNetNS()
	a := hostnet.Attachment{Port: "port1", NetNS: netns, Addresses: []netip.Prefix{first}}
	mac := s.attach(a)

	s.close()
	s.wantAddresses(netns, "ethwe", first)
	s.wantNoInterface("", "vethwe-tap")

	s.open(hostnet.Config{})
	s.wantStatus(1300, true)
	s.wantPorts("port1")
	if again := s.attach(a); !bytes.Equal(again, mac) {
		s.Errorf("MAC address changed from %s to %s", mac, again)
	}
	if port, _ := s.device("", "port1"); port.Kind != "veth" || port.MTU != 1300 || !port.Up {
		s.Errorf("the port is %+v, want a veth device that is up and has the MTU 1300", port)
	}

	// A container that has exited keeps the devices in use until it is detached, or until the next run.
	destroy()
	s.reopen(hostnet.Config{})
	s.wantStatus(1300, true)
	s.reopen(hostnet.Config{})
	s.wantStatus(fastdp.DefaultMTU, false)
}

func (s *suite) store() {
	s.close()

	store := &memoryStore{err: errors.New("disk failure")}
	_, err := s.Open(s.config(hostnet.Config{Store: store}))
	s.wantError("Open with a store that cannot save", err, store.err)

	store = &memoryStore{data: []byte("{")}
	_, err = s.Open(s.config(hostnet.Config{Store: store}))
	s.wantError("Open with a damaged record", err, nil)
	s.wantNoInterface("", hostnet.DefaultBridge)

	// The record lets a run remove the bridge of the previous run.
	store = new(memoryStore)
	s.open(hostnet.Config{Store: store, Bridge: "other"})
	if err := s.host.Expose(hostnet.Exposure{Addresses: []netip.Prefix{first}}); err != nil {
		s.Fatalf("Expose: %v", err)
	}
	s.close()
	s.wantAddresses("", "other", first)

	s.open(hostnet.Config{Store: store})
	s.wantNoInterface("", "other")
}

// A memoryStore holds the only record of a host.
type memoryStore struct {
	data []byte
	err  error // of Save
}

func (m *memoryStore) Load(record.Key) ([]byte, error) { return bytes.Clone(m.data), nil }

func (m *memoryStore) Save(_ record.Key, data []byte) error {
	if m.err == nil {
		m.data = bytes.Clone(data)
	}
	return m.err
}

func (s *suite) wantStatus(mtu int, adopted bool) {
	s.Helper()

	if st := s.host.Status(); st.Mode != s.Mode || st.MTU != mtu || st.Adopted != adopted {
		s.Errorf("Status() = %+v, want mode %s, MTU %d and Adopted %t", st, s.Mode, mtu, adopted)
	}

	mac := self.Name.Bytes()
	if d, _ := s.device("", hostnet.DefaultBridge); d.MTU != mtu || !d.Up || !bytes.Equal(d.MAC, mac[:]) {
		s.Errorf("the bridge is %+v, want it up with MTU %d and the peer's name as its address", d, mtu)
	}
}

func (s *suite) afterClose() {
	netns, _ := s.NewNetNS()
	h := s.host

	canceled, cancel := context.WithCancel(s.Context())
	cancel()
	if err := h.Run(canceled); err != nil {
		s.Errorf("Run: %v", err)
	}
	s.wantError("a second Run", h.Run(canceled), nil)

	s.close()
	if err := h.Close(); err != nil {
		s.Errorf("a second Close: %v", err)
	}

	_, errAttach := h.Attach(s.Context(), hostnet.Attachment{Port: "port1", NetNS: netns})
	_, errPorts := h.Ports()
	_, errESP := h.OpenESP()
	_, errDatapath := h.NewDatapath(fastdp.Config{Forwarder: vswitch.NewForwarder(self.Name)})
	_, errRead := h.Port().Read([][]byte{make([]byte, 2000)}, []int{0})
	for call, err := range map[string]error{
		"Attach":      errAttach,
		"Detach":      h.Detach(s.Context(), "port1"),
		"Ports":       errPorts,
		"Expose":      h.Expose(hostnet.Exposure{}),
		"Run":         h.Run(canceled),
		"OpenESP":     errESP,
		"NewDatapath": errDatapath,
		"Port.Read":   errRead,
	} {
		s.wantError(call+" after Close", err, net.ErrClosed)
	}
}

func (s *suite) dataPlane() {
	s.close()
	h, err := s.Open(s.config(hostnet.Config{NoMulticastSnooping: true}))
	if err != nil {
		s.Fatalf("Open: %v", err)
	}
	s.host = h

	valid := fastdp.Config{Forwarder: vswitch.NewForwarder(self.Name)}
	if s.Mode == hostnet.ModeBridge {
		_, err := h.NewDatapath(valid)
		s.wantError("NewDatapath", err, errors.ErrUnsupported)
	} else {
		s.refusedDatapath(valid)
	}

	for _, other := range []overlay.Local{
		{Name: 2},
		{Name: self.Name, Encrypted: true},
		{Name: self.Name, Listen: netip.MustParseAddrPort("0.0.0.0:7000")},
	} {
		s.wantError(fmt.Sprintf("Configure(%+v)", other), h.Configure(other, new(vswitch.SwitchConfig)), nil)
	}

	var c vswitch.SwitchConfig
	if err := h.Configure(self, &c); err != nil || !c.NoSnooping {
		s.Errorf("Configure = %v with NoSnooping %t, want nil with NoSnooping set", err, c.NoSnooping)
	}
	if port := h.Port(); port.MTU() != fastdp.DefaultMTU {
		s.Errorf("the port has the MTU %d, want %d", port.MTU(), fastdp.DefaultMTU)
	}
}

// refusedDatapath checks a host that needs a datapath, and then gives the host its datapath.
func (s *suite) refusedDatapath(valid fastdp.Config) {
	s.wantError("Configure without a datapath", s.host.Configure(self, new(vswitch.SwitchConfig)), nil)
	if s.Mode == hostnet.ModeFastdp {
		netns, _ := s.NewNetNS()
		s.refuse(s.Context(), hostnet.Attachment{Port: "port1", NetNS: netns}, nil)
		s.wantNoInterface(netns, "ethwe")
	}

	for _, c := range []fastdp.Config{
		{},
		{Forwarder: vswitch.NewForwarder(2)},
		{Forwarder: valid.Forwarder, MaxFlows: -1},
		{Forwarder: valid.Forwarder, Sweep: -1},
	} {
		_, err := s.host.NewDatapath(c)
		s.wantError(fmt.Sprintf("NewDatapath(%+v)", c), err, nil)
	}

	if _, err := s.host.NewDatapath(valid); err != nil {
		s.Fatalf("NewDatapath: %v", err)
	}
}
