package steady

import (
	"io"
	"net"
	"net/netip"
	"time"
)

const connectionInterval = 20 * time.Millisecond

// Serve runs the echo server for [Traffic.Connect] on a TCP port.
func (t *Traffic) Serve(at Namespace, port uint16) error {
	var listener *net.TCPListener
	err := at.Do(func() (err error) {
		listener, err = net.ListenTCP("tcp4", &net.TCPAddr{Port: int(port)})
		return err
	})
	if err != nil {
		return err
	}
	t.own(listener)
	t.running.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			t.running.Go(func() {
				defer t.own(conn)()
				_, _ = io.Copy(conn, conn) // the client reports the error
			})
		}
	})
	return nil
}

// Connect keeps one TCP connection to an echo server open, and has a byte echoed every 20 ms. A
// connection that breaks counts as a failure, and is replaced.
func (t *Traffic) Connect(name string, from Namespace, to netip.AddrPort) {
	f := newFlow(Connection, name)
	c := &connection{traffic: t, from: from, to: to}
	t.add(f, connectionInterval, func(sequence int) { f.finish(sequence, c.echo()) })
}

type connection struct {
	traffic *Traffic
	from    Namespace
	to      netip.AddrPort
	conn    net.Conn // nil while disconnected
	release func()
}

func (c *connection) echo() error {
	if c.conn == nil {
		conn, err := c.traffic.dial(c.from, "tcp", c.to)
		if err != nil {
			return err
		}
		c.conn = conn
		c.release = c.traffic.own(conn)
	}
	data := []byte{1}
	_, err := c.conn.Write(data)
	if err == nil {
		_, err = c.conn.Read(data)
	}
	if err != nil {
		c.release()
		c.conn = nil
	}
	return err
}

func (t *Traffic) dial(from Namespace, network string, to netip.AddrPort) (conn net.Conn, err error) {
	err = from.Do(func() (err error) {
		conn, err = new(net.Dialer).DialContext(t.ctx, network, to.String())
		return err
	})
	return conn, err
}
