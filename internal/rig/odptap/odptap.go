// Package odptap lets a simulation carry the packets that a program executes in an odptest.Kernel,
// without adding to the public API of package odptest.
package odptap

import "github.com/overweave/overweave/odp"

// A Tap is called for each output of an executed packet. tunnel is the outer header that the actions
// have set so far, or nil. The Tap may retain the frame, but must neither modify it nor call the kernel.
type Tap func(vport string, frame []byte, tunnel *odp.Tunnel)

// A Carrier holds a Tap. odptest.Kernel embeds a Carrier under an unexported name.
type Carrier struct{ tap Tap }

func (c *Carrier) tapCarrier() *Carrier { return c }

type carrying interface{ tapCarrier() *Carrier }

// Use makes a new *odptest.Kernel pass executed packets to tap, instead of recording them.
func Use(kernel carrying, tap Tap) { kernel.tapCarrier().tap = tap }

// Of returns the Tap of a kernel, which is nil unless [Use] was called.
func Of(kernel carrying) Tap { return kernel.tapCarrier().tap }
