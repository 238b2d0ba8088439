package portmap

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"
)

const (
	pcpPort    = 5351 // also the port of NAT-PMP
	pcpVersion = 2
	pcpMap     = 1    // the opcode
	pcpReply   = 0x80 // added to the opcode
	pcpMapLen  = 60   // of a request or response without options
	protoUDP   = 17

	// firstResend is the first retransmission timeout of NAT-PMP. It doubles after each transmission.
	firstResend = 250 * time.Millisecond
)

// pcpResults are the names of the result codes in section 7.4 of RFC 6887.
var pcpResults = []string{
	"SUCCESS", "UNSUPP_VERSION", "NOT_AUTHORIZED", "MALFORMED_REQUEST", "UNSUPP_OPCODE", "UNSUPP_OPTION", "MALFORMED_OPTION",
	"NETWORK_FAILURE", "NO_RESOURCES", "UNSUPP_PROTOCOL", "USER_EX_QUOTA", "CANNOT_PROVIDE_EXTERNAL", "ADDRESS_MISMATCH",
}

// errUnrelated marks a datagram that is not the response to our request.
var errUnrelated = errors.New("unrelated datagram")

// pcp implements the MAP opcode of the Port Control Protocol (RFC 6887, sections 7 and 11).
type pcp struct {
	path
	nonce [12]byte // proves to the gateway that a renewal comes from the owner of the mapping
}

func newPCP(p path) *pcp {
	c := &pcp{path: p}
	_, _ = rand.Read(c.nonce[:]) // never fails
	return c
}

func (*pcp) name() string { return "PCP" }

func (c *pcp) add(ctx context.Context, suggested uint16) (netip.AddrPort, time.Duration, error) {
	return c.call(ctx, suggested, lifetime)
}

func (c *pcp) remove(ctx context.Context) error {
	_, _, err := c.call(ctx, 0, 0)
	return err
}

func (c *pcp) call(ctx context.Context, suggested uint16, lifetime time.Duration) (external netip.AddrPort, granted time.Duration, err error) {
	conn, err := c.dial()
	if err != nil {
		return external, 0, err
	}
	request := c.request(suggested, lifetime)
	send := func() error {
		_, err := conn.Write(request)
		return err
	}
	err = exchange(ctx, conn, send, func(_ netip.Addr, b []byte) (err error) {
		external, granted, err = c.parseResponse(b)
		return err
	})
	return external, granted, err
}

func (c *pcp) request(suggested uint16, lifetime time.Duration) []byte {
	client, anyIPv4 := c.local.Addr().As16(), netip.IPv4Unspecified().As16()
	b := binary.BigEndian.AppendUint32([]byte{pcpVersion, pcpMap, 0, 0}, uint32(lifetime.Seconds()))
	b = append(append(b, client[:]...), c.nonce[:]...)
	b = binary.BigEndian.AppendUint16(append(b, protoUDP, 0, 0, 0), c.local.Port())
	return append(binary.BigEndian.AppendUint16(b, suggested), anyIPv4[:]...)
}

func (c *pcp) parseResponse(b []byte) (external netip.AddrPort, granted time.Duration, err error) {
	switch {
	case len(b) < 4 || b[1]&pcpReply == 0:
		return external, 0, errUnrelated
	case b[0] != pcpVersion: // a NAT-PMP gateway answers in its own version
		return external, 0, errors.New("not supported")
	case b[1] != pcpMap|pcpReply:
		return external, 0, errUnrelated
	case int(b[3]) >= len(pcpResults):
		return external, 0, fmt.Errorf("refused with result %d", b[3])
	case b[3] != 0:
		return external, 0, fmt.Errorf("refused with %s", pcpResults[b[3]])
	case len(b) < pcpMapLen || [12]byte(b[24:]) != c.nonce || b[36] != protoUDP || binary.BigEndian.Uint16(b[40:]) != c.local.Port():
		return external, 0, errUnrelated
	}
	external = netip.AddrPortFrom(netip.AddrFrom16([16]byte(b[44:])).Unmap(), binary.BigEndian.Uint16(b[42:]))
	return external, time.Duration(binary.BigEndian.Uint32(b[4:])) * time.Second, nil
}

// dial returns a socket that is connected to the gateway's PCP port.
func (p path) dial() (*net.UDPConn, error) {
	return net.DialUDP("udp4", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(p.gateway, pcpPort)))
}

// exchange sends a request up to three times, until handle returns anything but errUnrelated for a
// received datagram. It closes conn.
func exchange(ctx context.Context, conn *net.UDPConn, send func() error, handle func(from netip.Addr, b []byte) error) (err error) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	buf := make([]byte, 2048)
	for wait := firstResend; wait < answerTimeout; wait *= 2 {
		if err := errors.Join(send(), conn.SetReadDeadline(time.Now().Add(wait))); err != nil {
			return err
		}
		for err = errUnrelated; errors.Is(err, errUnrelated); {
			n, from, readErr := conn.ReadFromUDPAddrPort(buf)
			if err = readErr; err == nil {
				err = handle(from.Addr().Unmap(), buf[:n])
			}
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			break
		}
	}
	return err
}
