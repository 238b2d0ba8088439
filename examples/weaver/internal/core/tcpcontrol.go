package core

import (
	"fmt"
	"path/filepath"

	"github.com/overweave/overweave/examples/weaver/api"
)

// controlOnTCP reports whether the control socket is a TCP port. Such a port has no authentication,
// and even on a loopback address it is open to all users of the host.
func (c Config) controlOnTCP() bool { return c.HTTPAddr != "" && !filepath.IsAbs(c.HTTPAddr) }

// validateControl refuses a control socket on TCP, unless the operator has accepted the risk.
func (c Config) validateControl() error {
	if !c.controlOnTCP() || c.AllowTCPControl {
		return nil
	}
	return fmt.Errorf("--http-addr %s: anybody who reaches a TCP address could control the daemon; "+
		"use a Unix socket such as %s, with --status-addr for Prometheus and --weave-addr for Weave Net's API, "+
		"or accept the risk with --allow-tcp-control", c.HTTPAddr, api.DefaultSocket)
}

// ControlGaps returns a gap if the control socket is a TCP port.
func (c Config) ControlGaps() []api.ProtectionGap {
	if !c.controlOnTCP() {
		return nil
	}
	return []api.ProtectionGap{{Text: fmt.Sprintf("anybody who reaches %s controls the daemon: --http-addr is not a Unix socket", c.HTTPAddr)}}
}
