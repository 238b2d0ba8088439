package hostnettest

import (
	"net"
	"net/netip"

	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/internal/fakehost"
	"github.com/overweave/overweave/fastdp/ipsec/ipsectest"
	"github.com/overweave/overweave/odp/odptest"
)

// Config describes the kernel of a [Machine]. The zero value supports every [hostnet.Mode], and encryption.
type Config struct {
	// NoOpenVSwitch rules out hostnet.ModeBridgedFastdp and hostnet.ModeFastdp.
	NoOpenVSwitch bool
	// NoVXLAN rules out hostnet.ModeBridgedVXLAN.
	NoVXLAN bool
	// NoESP makes OpenESP fail with an error that wraps [errors.ErrUnsupported].
	NoESP bool
}

// A Machine is a fake Linux machine. It need not be closed, and is safe for concurrent use.
//
// Its methods identify a network namespace as [hostnet.Attachment.NetNS] does. The empty string stands for
// the host's own namespace.
type Machine struct {
	machineField // for package nodetest
}

type machineField = fakehost.Carrier

// NewMachine returns a machine that has only a loopback device. Its tunnels lead nowhere; see [Network.AddMachine].
// Under testing/synctest, call NewMachine inside the bubble.
func NewMachine(c Config) *Machine {
	m := new(Machine)
	fakehost.Use(&m.machineField, fakehost.New(fakehost.Config{NoOpenVSwitch: c.NoOpenVSwitch, NoVXLAN: c.NoVXLAN, NoESP: c.NoESP}))
	return m
}

func (m *Machine) engine() *fakehost.Machine { return fakehost.Of(&m.machineField) }

// Open is like [hostnet.Open], but opens the host on this machine. If c.Handover is not nil, the port and the
// datapath queue their frames until the next Open, although nothing is put into that store.
func (m *Machine) Open(c hostnet.Config) (hostnet.Wiring, error) {
	h, err := m.engine().Open(c)
	if err != nil {
		return nil, err
	}
	return h, nil
}

// AddNetNS creates a network namespace and brings its loopback device up, as a runtime does when it starts a
// container. It does nothing if the namespace exists.
func (m *Machine) AddNetNS(netns string) { m.engine().AddNetNS(netns) }

// RemoveNetNS destroys a namespace and both ends of its veth pairs, as the kernel does when a container exits.
func (m *Machine) RemoveNetNS(netns string) { m.engine().RemoveNetNS(netns) }

// AddTAP creates a TAP device as a hypervisor does, for [hostnet.Attachment.Existing].
func (m *Machine) AddTAP(name string) error { return m.engine().AddTAP(name) }

// A Device describes a network device.
type Device struct {
	Name string
	// Kind is "bridge", "veth", "tuntap" or "openvswitch", as in netlink. The loopback device has the kind "device".
	Kind string
	MAC  net.HardwareAddr
	MTU  int // in bytes
	Up   bool
	// Master is the bridge or datapath of which the device is a port, or empty.
	Master    string
	Addresses []netip.Prefix
}

// Devices returns the devices of a namespace, sorted by name. It returns nil if the namespace does not exist.
func (m *Machine) Devices(netns string) (list []Device) {
	for _, d := range m.engine().Devices(netns) {
		list = append(list, Device{Name: d.Name, Kind: d.Kind, MAC: d.MAC, MTU: d.MTU, Up: d.Up, Master: d.MasterName, Addresses: d.Addresses})
	}
	return list
}

// A Route is an entry in the main routing table of a namespace.
type Route struct {
	Destination netip.Prefix
	Gateway     netip.Addr // zero if the destination is on the link
	Device      string
	Metric      int
}

// Routes returns the routes of a namespace, sorted by destination and metric. They include the routes that the
// kernel adds for the subnets of addresses.
func (m *Machine) Routes(netns string) (list []Route) {
	for _, r := range m.engine().Routes(netns) {
		list = append(list, Route(r))
	}
	return list
}

// Attachments returns the attachments of a namespace, sorted by port name. Each entry combines all calls of
// Attach for its port, and shows the options that affect no device, such as AllowAddresses. The attachments
// of the host's own namespace are the TAP devices, and a node's interfaces in named networks.
func (m *Machine) Attachments(netns string) []hostnet.Attachment {
	return m.engine().Attachments(netns)
}

// OpenVSwitch returns the machine's Open vSwitch module. Dial it to read the flows, or make its netlink requests
// fail with [odptest.Kernel.Refuse]. It passes executed packets to the machine instead of recording them.
func (m *Machine) OpenVSwitch() *odptest.Kernel { return m.engine().OpenVSwitch() }

// ESP returns the machine's IPsec databases. List them, or make their requests fail with [ipsectest.Kernel.OnRequest].
func (m *Machine) ESP() *ipsectest.Kernel { return m.engine().ESP() }
