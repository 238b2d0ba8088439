// Package simkernel lets a simulation replace the parts of the kernel for which fastdp.Config has no
// exported field.
package simkernel

import (
	"github.com/overweave/overweave/fastdp/internal/bridged"
	"github.com/overweave/overweave/fastdp/internal/netdev"
)

// Kernel holds the replacements. A nil field selects the real kernel.
type Kernel struct {
	Devices netdev.Host    // for the self-test of offloads
	Bridge  bridged.Opener // for fastdp.Config.Bridge
}

// A Carrier holds a Kernel. fastdp.Config embeds a Carrier under an unexported name.
type Carrier struct{ kernel Kernel }

func (c *Carrier) kernelCarrier() *Carrier { return c }

type carrying interface{ kernelCarrier() *Carrier }

// Use puts a Kernel into a *fastdp.Config.
func Use(config carrying, k Kernel) { config.kernelCarrier().kernel = k }

// Of returns the Kernel of a *fastdp.Config, which is zero unless [Use] was called.
func Of(config carrying) Kernel { return config.kernelCarrier().kernel }
