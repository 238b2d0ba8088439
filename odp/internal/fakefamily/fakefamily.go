// Package fakefamily lists the generic-netlink families of the fake kernel, package odptest.
//
// The numbers are needed outside the fake as well: package genetlink lists families on Linux only, and on other systems the fake
// is the only kernel that package odp can have.
package fakefamily

import "github.com/mdlayher/genetlink"

// Family numbers. The multicast group of a family has the same number plus GroupOffset.
const (
	Datapath = 0x21 + iota
	Vport
	Flow
	Packet
	Meter
	Limit

	GroupOffset = 16
)

// List returns the families of a fake kernel with Open vSwitch.
func List() []genetlink.Family {
	return []genetlink.Family{
		newFamily("ovs_datapath", Datapath), newFamily("ovs_vport", Vport), newFamily("ovs_flow", Flow), newFamily("ovs_packet", Packet),
		newFamily("ovs_meter", Meter), newFamily("ovs_ct_limit", Limit),
	}
}

func newFamily(name string, id uint16) genetlink.Family {
	return genetlink.Family{
		ID: id, Name: name, Version: 1, Groups: []genetlink.MulticastGroup{{ID: uint32(id) + GroupOffset, Name: name}},
	}
}
