package host

import (
	"errors"
	"fmt"
	"sync"

	"github.com/overweave/overweave/fastdp"
	"github.com/overweave/overweave/fastdp/internal/host/wiring"
	"github.com/overweave/overweave/fastdp/ipsec"
	"github.com/overweave/overweave/internal/kernel/device"
	"github.com/overweave/overweave/mesh/overlay"
)

// espState is the Host's access to the kernel's IPsec databases.
type espState struct {
	mu        sync.Mutex
	kernel    *ipsec.XFRM      // nil before OpenESP
	protector *ipsec.Protector // nil before NewDatapath
}

func (e *espState) remember(p fastdp.Protector) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.protector, _ = p.(*ipsec.Protector) // a program releases its own kind of protection itself
}

// CheckVXLAN returns the function for wiring.Config.CheckVXLAN. veto is the program's own objection, or nil.
func CheckVXLAN(local overlay.Local, veto func() error) func() error {
	return func() error {
		if veto != nil {
			if err := veto(); err != nil {
				return err
			}
		}

		if local.Encrypted {
			if err := ipsec.Probe(); err != nil {
				return fmt.Errorf("kernel cannot encrypt tunnels: %w", err)
			}
		}
		return nil
	}
}

// OpenESP returns the kernel's IPsec databases, which Close closes.
func (h *Host) OpenESP() (ipsec.Kernel, error) {
	h.esp.mu.Lock()
	defer h.esp.mu.Unlock()

	if err := h.checkOpen(); err != nil {
		return nil, err
	}
	if h.esp.kernel != nil {
		return h.esp.kernel, nil
	}

	if probed := h.cfg.Peer.Encrypted && h.bridge.Mode == wiring.ModeVXLAN; !probed {
		if err := ipsec.Probe(); err != nil {
			return nil, err
		}
	}

	kernel, err := ipsec.OpenKernel()
	if err != nil {
		return nil, err
	}
	h.esp.kernel = kernel
	return kernel, nil
}

// closeESP removes the encryption only if the tunnels were removed. Otherwise both stay for the next run.
func (h *Host) closeESP() (err error) {
	h.esp.mu.Lock()
	defer h.esp.mu.Unlock()

	if h.esp.kernel == nil {
		return nil
	}

	if p := h.esp.protector; p != nil && isRemoved(h.bridge.Datapath) {
		for _, port := range p.Status().Ports { // including tunnels to peers with a different port
			err = errors.Join(err, p.Release(port))
		}
	}
	return errors.Join(err, h.esp.kernel.Close())
}

// isRemoved reports whether a datapath is known to be gone, and its tunnels with it.
func isRemoved(datapath string) bool {
	exists, err := device.Exists(datapath)
	return !exists && err == nil
}
