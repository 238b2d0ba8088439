package nameservice

import (
	"os"

	"github.com/overweave/overweave/dns"
	"github.com/overweave/overweave/fastdp/node/internal/targets"
)

// memory says where the table saves the names of other hosts. Saved names are valid only within one boot, so
// nothing is saved if a sandbox hides the ID of the boot.
func (n *Service) memory() dns.Memory {
	boot := n.cfg.Machine.BootID()
	if boot == "" {
		return dns.Memory{}
	}
	return dns.Memory{File: n.cfg.Store.NamesFile(), Epoch: boot, MaxAge: n.cfg.Limit}
}

// hadPeers reports whether a previous run had peers. They will connect again, even if this host has no targets.
func (n *Service) hadPeers() bool {
	_, err := os.Stat(n.cfg.Store.NamesFile())
	return n.cfg.Restarted && (err == nil || targets.HasFormerPeers(n.cfg.Store))
}
