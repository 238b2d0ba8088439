package translate

import (
	"fmt"
	"maps"
	"slices"

	"github.com/overweave/overweave/odp"
)

// Role is the purpose of a port of the datapath.
type Role uint8

const (
	RoleNone   Role = iota // not ours
	RoleLocal              // a container, or the host itself
	RoleUser               // user-space overlays
	RoleTunnel             // other peers
)

// These names appear in the status, so they must not change.
var roleNames = [...]string{RoleNone: "none", RoleLocal: "local", RoleUser: "user", RoleTunnel: "tunnel"}

// String returns the name of the role in the status.
func (r Role) String() string { return roleNames[r] }

// Port describes a port of the datapath.
type Port struct {
	Number  uint32
	Name    string
	Role    Role
	UDP     uint16 // RoleTunnel: destination port of the tunnel
	Ifindex int32
}

// Ports holds the ports of the datapath. It is immutable.
type Ports struct {
	ByNumber map[uint32]Port
	Tunnels  map[uint16]uint32 // numbers by UDP port
	local    []uint32          // in order
	user     uint32            // 0 if there is no user port
}

// NewPorts returns a set of ports.
func NewPorts(ports []Port) *Ports {
	m := &Ports{ByNumber: map[uint32]Port{}, Tunnels: map[uint16]uint32{}}
	for _, p := range ports {
		m.ByNumber[p.Number] = p
		switch p.Role {
		case RoleLocal:
			m.local = append(m.local, p.Number)
		case RoleUser:
			m.user = p.Number
		case RoleTunnel:
			m.Tunnels[p.UDP] = p.Number
		}
	}
	slices.Sort(m.local)
	return m
}

// Equal reports whether two sets have the same ports.
func (m *Ports) Equal(o *Ports) bool { return maps.Equal(m.ByNumber, o.ByNumber) }

// Changed returns the port numbers in m that are missing from now, or refer to a different port there.
func (m *Ports) Changed(now *Ports) (numbers []uint32) {
	for number, p := range m.ByNumber {
		if now.ByNumber[number] != p {
			numbers = append(numbers, number)
		}
	}
	return numbers
}

func (m *Ports) isLocal(number uint32) bool { return m.ByNumber[number].Role == RoleLocal }

// noPort is an invalid port number. Zero cannot be used, because it is the datapath's own device.
const noPort = ^uint32(0)

// outputs returns the actions that send a frame to every local port other than except.
func (m *Ports) outputs(except uint32) (actions []Action) {
	for _, p := range m.local {
		if p != except {
			actions = append(actions, Action{Kind: Output, Port: p})
		}
	}
	return actions
}

// CanAdopt reports whether a flow from a previous run can be kept: it must forward frames, and its
// ports must still exist. Drop flows are not worth adopting, because the next upcall installs them
// again.
func (m *Ports) CanAdopt(k FlowKey, actions []Action) bool {
	if len(actions) == 0 || k.Kind.MatchesPort() && m.ByNumber[k.Port].Role == RoleNone {
		return false
	}
	for _, a := range actions {
		if r := m.ByNumber[a.Port].Role; a.Kind == OutputTunnel && r != RoleTunnel || a.Kind == Output && r == RoleNone {
			return false
		}
	}
	return true
}

// Tunnel packets have source ports from FirstSourcePort to LastSourcePort, chosen by the inner flow.
// Conntrack keeps an entry for each port, direction and neighbour, so a wide range would let containers
// fill the host's table. 64 ports are enough to spread the load over ECMP routes and receive queues.
// They are among Linux's default ephemeral ports, and below the ports that some clouds reserve.
const FirstSourcePort, LastSourcePort = 60928, 60928 + 63

// TunnelName returns the name of the tunnel port, and of its device, for a UDP port.
func TunnelName(udp uint16) string { return fmt.Sprintf("vxlan-%d", udp) }

// RoleOf returns the role of a vport, and the UDP port of a tunnel. user is the name of the port of user-space overlays. host
// is true if the datapath's own device is a port for the host.
func RoleOf(v odp.Vport, user string, host bool) (r Role, udp uint16) {
	if v.Type == odp.VXLAN {
		return RoleTunnel, v.DstPort
	}
	var port uint16
	if _, err := fmt.Sscanf(v.Name, "vxlan-%d", &port); err == nil && TunnelName(port) == v.Name {
		return RoleTunnel, port
	}
	switch {
	case v.Number == odp.LocalPort && !host:
		return RoleNone, 0
	case user != "" && v.Name == user:
		return RoleUser, 0
	case v.Type == odp.Netdev || v.Type == odp.Internal:
		return RoleLocal, 0
	}
	return RoleNone, 0
}
