package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
	"github.com/overweave/overweave/mesh/vswitch"
)

// PeerPort returns the port on which a peer talks to other peers. Its tunnels use the next port.
func PeerPort(local overlay.Local) uint16 { return cmp.Or(local.Listen.Port(), fastdp.DefaultPort-1) }

// useLocal is the remedy for a host that disagrees with its router.
const useLocal = "set hostnet.Config.Peer to the result of Router.Local"

func otherPeer(opened, plane peer.Name) error {
	return fmt.Errorf("hostnet: the host belongs to peer %s, not to %s; %s", opened, plane, useLocal)
}

// CheckPlane returns an error unless a host that was opened for one peer suits the data plane of another.
// hasDatapath says whether NewDatapath has succeeded.
func CheckPlane(opened, plane overlay.Local, mode wiring.Mode, hasDatapath bool) error {
	switch {
	case opened.Name != plane.Name:
		return otherPeer(opened.Name, plane.Name)
	case PeerPort(opened) != PeerPort(plane):
		return fmt.Errorf("hostnet: the host expects the mesh on port %d, not %d; %s", PeerPort(opened), PeerPort(plane), useLocal)
	case opened.Encrypted != plane.Encrypted || opened.Open != plane.Open:
		return fmt.Errorf("hostnet: the host and the mesh disagree about the need for a password; %s", useLocal)
	case mode != wiring.ModeBridge && !hasDatapath:
		return fmt.Errorf("hostnet: mode %s needs a kernel datapath; add tunnels.Carrier{} to the carriers, or set Config.Mode to ModeBridge", mode)
	}
	return nil
}

// CheckDatapath returns an error if a datapath belongs to another peer, or would accept plaintext although its
// peer has a password.
func CheckDatapath(local overlay.Local, c fastdp.Config) error {
	if c.Forwarder != nil && c.Forwarder.Self() != local.Name {
		return otherPeer(local.Name, c.Forwarder.Self())
	}

	// Open vSwitch accepts only the frames of a link, and encrypted connections get no link without a Protector.
	if !local.Encrypted || c.Protector != nil || c.Bridge == "" {
		return nil
	}

	err := fmt.Errorf("hostnet: UDP port %d would accept unencrypted VXLAN packets although the mesh has a password; "+
		"use tunnels.Carrier on a kernel with ESP, or set Config.Mode to ModeBridge", c.Port)
	return errors.Join(err, c.ProtectorErr)
}

// Configure adapts a switch to the Host.
func (h *Host) Configure(local overlay.Local, c *vswitch.SwitchConfig) error {
	if err := CheckPlane(h.cfg.Peer, local, h.bridge.Mode, h.hasDatapath.Load()); err != nil {
		return err
	}

	c.NoSnooping = h.cfg.Wiring.NoSnooping
	if c.Forwarder != nil {
		c.Forwarder.ObserveClaims(h.ObserveClaim)
	}
	return nil
}

// NewDatapath returns the kernel datapath for the Host's devices.
func (h *Host) NewDatapath(c fastdp.Config) (*fastdp.Datapath, error) {
	if err := h.checkOpen(); err != nil {
		return nil, err
	}

	b := &h.bridge
	if b.Datapath == "" {
		return nil, fmt.Errorf("hostnet: no datapath in mode %s: %w", b.Mode, errors.ErrUnsupported)
	}

	c.Self = h.cfg.Peer.Name
	c.Name = b.Datapath
	c.Port = h.cfg.PeerPort + 1
	c.MTU = b.MTU
	c.UserPort = b.TAP()
	c.HostPort = b.Mode == wiring.ModeDirect
	c.Log = cmp.Or(c.Log, h.cfg.Log)
	c.Bridge = ""
	if b.Mode == wiring.ModeVXLAN {
		c.Bridge = b.Name
	}
	c.Handover = cmp.Or(c.Handover, h.cfg.Wiring.Files)
	if err := CheckDatapath(h.cfg.Peer, c); err != nil {
		return nil, err
	}

	d, err := fastdp.New(c)
	if err != nil {
		return nil, err
	}

	h.esp.remember(c.Protector) // a failure below may leave ports guarded
	switch err = h.setEncryption(c); {
	case err != nil:
	case b.Mode == wiring.ModeDirect:
		err = h.ports.useDatapath(d)
	case b.Mode == wiring.ModeBridged:
		err = d.AddPort(context.Background(), b.DatapathPair()) // does not block before the datapath runs
	}
	if err != nil {
		return nil, err
	}

	h.hasDatapath.Store(true)
	return d, nil
}
