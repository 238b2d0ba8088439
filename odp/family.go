package odp

import (
	"context"
	"errors"
	"os"

	"github.com/mdlayher/genetlink"

	"github.com/overweave/overweave/odp/internal/nla"
)

// family is a generic-netlink family of the datapath.
type family struct {
	name    string
	version uint8  // of the interface that this package speaks
	id      uint16 // differs from boot to boot; 0 if the kernel lacks the family
	group   uint32 // multicast group of its notifications
}

type families struct {
	datapath, vport, flow, packet family
	meter, limit                  family // of newer kernels
}

// The controller of generic netlink, which knows all families.
const (
	controllerID      = 16
	controllerVersion = 1
	getFamily         = 3 // command
	familyName        = 2 // attribute
)

// findFamilies looks up the numbers of all families.
func (c *Conn) findFamilies(ctx context.Context) error {
	c.families = families{
		datapath: family{name: "ovs_datapath", version: 2},
		vport:    family{name: "ovs_vport", version: 1},
		flow:     family{name: "ovs_flow", version: 1},
		packet:   family{name: "ovs_packet", version: 1},
		meter:    family{name: "ovs_meter", version: 1},
		limit:    family{name: "ovs_ct_limit", version: 1},
	}
	registered, err := c.listFamilies(ctx)
	if err != nil {
		return err
	}
	for _, f := range []*family{&c.families.datapath, &c.families.vport, &c.families.flow, &c.families.packet} {
		if err := c.findFamily(ctx, f, &registered); errors.Is(err, os.ErrNotExist) {
			return &UnsupportedError{
				Feature: "the Open vSwitch datapath", Kernel: kernelRelease(c.sock), Err: err,
				Hint: "the kernel could not load the module openvswitch (CONFIG_OPENVSWITCH)",
			}
		} else if err != nil {
			return err
		}
	}
	for _, f := range []*family{&c.families.meter, &c.families.limit} {
		if err := c.findFamily(ctx, f, &registered); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

// findFamily sets the numbers of a family from the list of those registered. The kernel loads a module when one of its families
// is requested by name, but not when families are listed. findFamily therefore requests a missing
// family by name, and then reads the list again.
func (c *Conn) findFamily(ctx context.Context, f *family, registered *[]genetlink.Family) (err error) {
	if f.setNumbers(*registered) {
		return nil
	}
	if err := c.requestFamily(ctx, f.name); err != nil {
		return err
	}
	if *registered, err = c.listFamilies(ctx); err == nil && !f.setNumbers(*registered) {
		err = os.ErrNotExist // the module was unloaded in between
	}
	return err
}

// setNumbers reports whether the family is registered.
func (f *family) setNumbers(registered []genetlink.Family) bool {
	for _, r := range registered {
		if r.Name != f.name {
			continue
		}
		f.id = r.ID
		for _, g := range r.Groups {
			if g.Name == f.name {
				f.group = g.ID
			}
		}
	}
	return f.id != 0
}

// requestFamily asks for a family by its name. The error is os.ErrNotExist if the kernel lacks it, also as a module.
func (c *Conn) requestFamily(ctx context.Context, name string) error {
	r := request{family: family{id: controllerID, version: controllerVersion}, cmd: getFamily, body: func(e *nla.Encoder) {
		e.B = e.B[:len(e.B)-datapathIndexLen] // the controller's messages have no datapath index
		e.String(familyName, name)
	}}
	return c.do(ctx, "find the netlink family "+name, r, nil)
}
