package flowrecords

import (
	"net"
	"time"
)

const (
	dialTimeout = 3 * time.Second
	// redialInterval limits how often the collector's name is resolved while writes fail.
	redialInterval = 30 * time.Second
)

// collector is a UDP connection that is opened on demand, so that the daemon starts before the
// collector's name resolves, and follows a collector that moves. It is not safe for concurrent use.
type collector struct {
	address string
	conn    net.Conn
	err     error // of the latest dial or write
	dialed  time.Time
}

func (c *collector) Write(b []byte) (int, error) {
	if c.dialed.IsZero() || c.err != nil && time.Since(c.dialed) > redialInterval {
		c.close()
		c.conn, c.err = net.DialTimeout("udp", c.address, dialTimeout)
		c.dialed = time.Now()
	}
	if c.conn == nil {
		return 0, c.err
	}
	_ = c.conn.SetWriteDeadline(time.Now().Add(dialTimeout)) // it fails only if the connection is closed
	n, err := c.conn.Write(b)
	if err != nil {
		c.err = err
	}
	return n, err
}

func (c *collector) close() {
	if c.conn != nil {
		_ = c.conn.Close()
	}
}
