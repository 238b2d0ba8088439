package dnsrelay

import (
	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/fastdp/node/overlayip"
)

// Daemon is the part of core.Daemon that this package uses.
type Daemon interface {
	Config() *core.Config
	Names() *dns.Table
	Pools() overlayip.Pools
}
