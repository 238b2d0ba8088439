package weavenet

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/overweave/overweave/examples/weaver/internal/core"
	"github.com/overweave/overweave/fastdp/hostnet"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/fastdp/node/overlayip"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// Downgraded describes a host after [Downgrade].
type Downgraded struct {
	File      string       // data file for Weave Net; "" if this peer has no address range
	Peer      string       // peer name for Weave Net
	Range     string       // address range for Weave Net
	Addresses int          // number of addresses in use on this host
	Mode      hostnet.Mode // mode for Weave Net
}

// Downgrade prepares this host for Weave Net 2.8. It writes Weave Net's data file, by default to
// the path of the previous installation, and removes the flows, tunnels and encryption that would
// get in Weave Net's way. The bridge and its containers stay. Downgrade fails while a daemon is
// running, and may be repeated until Weave Net is started. The configuration must have its defaults.
func Downgrade(c core.Config, file string) (d Downgraded, err error) {
	err = core.Handover(c, func(st nodeext.State) (err error) {
		d, err = downgrade(c, st, file)
		return err
	})
	return d, err
}

func downgrade(c core.Config, st nodeext.State, file string) (d Downgraded, err error) {
	w, err := exportWeaveNet(c, st, file)
	if err != nil {
		return d, err
	}
	if w.Peer == 0 { // a daemon without files has left its name at the bridge
		if w.Peer, err = peer.FromBytes(device.BridgeAddr(c.Bridge)); err != nil {
			return d, fmt.Errorf("no daemon has run on this host with --db-prefix %q and --weave-bridge %s; pass the values that the daemon was started with", c.DBPrefix, c.Bridge)
		}
	}
	d = Downgraded{File: w.file, Peer: w.Peer.String(), Addresses: len(w.Saved.Holdings)}
	if w.Range.IsValid() {
		d.Range = w.Range.String()
	}

	d.Mode, err = hostnet.PrepareForWeaveNet(c.Bridge)
	if d.Mode == "" { // the devices are still ours
		return d, err
	}
	return d, errors.Join(err, st.ForgetDevices())
}

// exportWeaveNet converts the allocator's file to the data file of Weave Net, and then removes it. If this daemon is started
// again later, it imports the data file, which Weave Net may have changed. Without an address ring there is nothing to convert, but there
// may be something to import later.
func exportWeaveNet(c core.Config, s nodeext.State, file string) (w dataFile, err error) {
	if c.DBPrefix == "" {
		return w, nil
	}
	own, err := c.Files().HasAllocations()
	if err != nil {
		return w, err
	}
	last := lastFile(s)
	if !own {
		if last.Current && last.File != "" {
			return readWeaveNet(last.File) // it was written by an earlier call
		}
		return dataFile{Allocations: nodeext.Allocations{Peer: s.Name(), Range: last.Range}}, s.Set(keyWeaveNet, fileRecord{Current: true, Range: last.Range})
	}
	if w.Allocations, err = c.Files().LoadAllocations(); err != nil {
		return w, err
	}
	for i, h := range w.Saved.Holdings { // the plugin of Weave Net frees the addresses of the container
		w.Saved.Holdings[i].Owner = overlayip.ParseOwner(h.Owner).Container
	}
	w.file = cmp.Or(file, last.File, findWeaveNet(weaveNetFiles), defaultWeaveNetFile)
	if err := os.MkdirAll(filepath.Dir(w.file), 0o700); err != nil {
		return w, err
	}
	err = ipam.WriteWeaveNet(w.file, w.Saved)
	if errors.Is(err, ipam.ErrNoRing) {
		w, err = dataFile{Allocations: nodeext.Allocations{Peer: cmp.Or(s.Name(), w.Peer), Range: w.Range}}, nil
	}
	if err != nil {
		return w, err
	}
	if err := s.Set(keyWeaveNet, fileRecord{File: w.file, Current: true, Range: w.Range}); err != nil {
		return w, err
	}
	return w, c.Files().RemoveAllocations()
}
