package steady

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"time"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
)

const (
	pingInterval = 10 * time.Millisecond
	protocolICMP = 1
)

// Ping sends an echo request to an IPv4 address every 10 ms. The requests end with the payload.
func (t *Traffic) Ping(name string, from Namespace, to netip.Addr, payload []byte) error {
	var conn *net.IPConn
	err := from.Do(func() (err error) {
		conn, err = net.DialIP("ip4:icmp", nil, &net.IPAddr{IP: to.AsSlice()})
		return err
	})
	if err != nil {
		return err
	}
	t.own(conn)
	// The replies to delayed requests arrive at once.
	if err := conn.SetReadBuffer(4 << 20); err != nil {
		return err
	}
	f, id := newFlow(Ping, name), len(t.flows)+1
	t.running.Go(func() { readReplies(conn, id, f) })
	t.add(f, pingInterval, func(sequence int) {
		data := binary.BigEndian.AppendUint32(nil, uint32(sequence)) // the header's number would wrap around
		request := icmp.Message{Type: ipv4.ICMPTypeEcho, Body: &icmp.Echo{ID: id, Seq: sequence, Data: append(data, payload...)}}
		packet, err := request.Marshal(nil)
		if err == nil {
			_, err = conn.Write(packet)
		}
		if err != nil {
			f.finish(sequence, err)
		}
	})
	return nil
}

func readReplies(conn *net.IPConn, id int, f *flow) {
	buf := make([]byte, 1<<16)
	for {
		n, _, err := conn.ReadFrom(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // an ICMP error; its request counts as lost
			continue
		}
		reply, err := icmp.ParseMessage(protocolICMP, buf[:n])
		if err != nil || reply.Type != ipv4.ICMPTypeEchoReply {
			continue
		}
		echo, ok := reply.Body.(*icmp.Echo)
		if ok && echo.ID == id && len(echo.Data) >= 4 {
			f.finish(int(binary.BigEndian.Uint32(echo.Data)), nil)
		}
	}
}
