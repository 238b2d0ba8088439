package odp

import (
	"bytes"
	"context"
	"errors"
	"iter"

	"github.com/mdlayher/genetlink"
	"github.com/mdlayher/netlink"
)

// listFamilies returns all generic-netlink families of the kernel.
func (c *Conn) listFamilies(ctx context.Context) ([]genetlink.Family, error) {
	const op = "list the netlink families"
	end, err := c.begin(ctx)
	if err != nil {
		return nil, opError(op, err)
	}
	defer end()
	list, err := genetlink.NewConn(netlink.NewConn(&controllerSocket{ctx: ctx, conn: c}, 0)).ListFamilies()
	return list, opError(op, err)
}

// controllerSocket has package genetlink use the socket of a Conn, with its deadline: a netlink.Socket for one request. Its user
// has the turn of the Conn.
type controllerSocket struct {
	ctx  context.Context
	conn *Conn
	seq  uint32
}

// Send implements netlink.Socket.
func (s *controllerSocket) Send(m netlink.Message) error {
	s.seq = m.Header.Sequence
	b, err := m.MarshalBinary()
	if err != nil {
		return err
	}
	if err := s.conn.sock.Send(b); err != nil {
		return s.conn.cause(s.ctx, err)
	}
	return nil
}

// SendMessages implements netlink.Socket.
func (s *controllerSocket) SendMessages([]netlink.Message) error { return errors.ErrUnsupported }

// Receive implements netlink.Socket. Versions of package netlink before 1.10 call it instead of ReceiveIter.
func (s *controllerSocket) Receive() ([]netlink.Message, error) {
	var messages []netlink.Message
	for m, err := range s.ReceiveIter() {
		if err != nil {
			return nil, err
		}
		messages = append(messages, m)
	}
	return messages, nil
}

// ReceiveIter implements netlink.Socket. It yields the whole answer to the request, up to the message that ends it.
func (s *controllerSocket) ReceiveIter() iter.Seq2[netlink.Message, error] {
	return func(yield func(netlink.Message, error) bool) {
		err := s.conn.receive(s.ctx, func(m message) (last bool, err error) {
			if m.seq != s.seq {
				return false, nil
			}
			more := yield(netlink.Message{
				Header: netlink.Header{
					Length: uint32(netlinkHeader + len(m.body)), Type: netlink.HeaderType(m.typ), Flags: netlink.HeaderFlags(m.flags),
					Sequence: m.seq, PID: m.pid,
				},
				Data: bytes.Clone(m.body), // the buffer is used again for the next datagrams
			}, nil)
			return !more || m.typ == msgDone || m.typ == msgError, nil
		})
		if err != nil {
			yield(netlink.Message{}, err)
		}
	}
}

// Close implements netlink.Socket. The socket stays with the Conn.
func (s *controllerSocket) Close() error { return nil }
