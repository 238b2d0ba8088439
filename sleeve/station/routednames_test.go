package station

import (
	"net"
	"net/netip"
	"os"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/dns/dnsmessage"
)

func TestQuery(t *testing.T) {
	nas := netip.MustParseAddr("192.0.2.5")
	for name, c := range map[string]struct {
		lost  int
		code  dnsmessage.RCode
		addrs []netip.Addr
		err   string
	}{
		"loss":    {lost: queryAttempts - 1, addrs: []netip.Addr{nas}},
		"silence": {lost: queryAttempts, err: os.ErrDeadlineExceeded.Error()},
		"unknown": {code: dnsmessage.RCodeNameError},
		"refused": {code: dnsmessage.RCodeRefused, err: "response code Refused"},
	} {
		synctest.Test(t, func(t *testing.T) {
			client, server := net.Pipe()
			defer client.Close()
			go func() {
				for i, buf := 0, make([]byte, maxResponse); ; i++ {
					var m dnsmessage.Message
					if size, err := server.Read(buf); err != nil || m.Unpack(buf[:size]) != nil {
						return
					}
					m.Response, m.RCode = true, c.code
					if i < c.lost {
						m.ID++ // only a stray datagram arrives
					} else if c.addrs != nil {
						header := dnsmessage.ResourceHeader{Name: m.Questions[0].Name}
						m.Answers = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.AResource{A: nas.As4()}}}
					}
					packed, _ := m.Pack()
					_, _ = server.Write(packed)
				}
			}()
			addrs, err := query(client, "nas.office.example", dnsmessage.TypeA)
			require.Equal(t, c.addrs, addrs, name)
			if c.err == "" {
				require.NoError(t, err, name)
			} else {
				require.ErrorContains(t, err, c.err, name)
			}
		})
	}
}

func FuzzParseResponse(f *testing.F) {
	f.Add([]byte("\x00\x00\x81\x80\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x01\x00\x01\x00\x00\x00\x01\x00\x04\xc0\x00\x02\x05"))
	f.Fuzz(func(t *testing.T, packed []byte) {
		addrs, err := parseResponse(packed, dnsmessage.Message{Questions: []dnsmessage.Question{{Type: dnsmessage.TypeA}}})
		require.True(t, err == nil || addrs == nil)
	})
}
