package transport

import (
	"github.com/overweave/overweave/crypto"
	"github.com/overweave/overweave/mesh/internal/wire"
)

// SendRekey implements auth.Stream.
func (c *Conn) SendRekey(step byte, body []byte, next *crypto.Key) error {
	if next != nil {
		c.Session.PrepareSendKey(*next, c.Outbound)
	}
	return c.Out.Send(wire.RekeyMessage(step, body))
}

// SetReceiveKey implements auth.Stream.
func (c *Conn) SetReceiveKey(key crypto.Key) { c.Session.SetReceiveKey(key, c.Outbound) }
