package srvname

import (
	"context"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func FuzzIs(f *testing.F) {
	for target, want := range map[string]bool{
		"_mesh._tcp.example": true, "_Mesh._TCP.example.": true, "_mesh._tcp.example:1": false,
		"_mesh._udp.example": false, "mesh._tcp.example": false, "_._tcp.example": false, "_mesh._tcp.": false, "..": false,
	} {
		require.Equal(f, want, Is(target), target)
		f.Add(target)
	}
	f.Fuzz(func(t *testing.T, target string) {
		if _, _, err := net.SplitHostPort(target); err == nil {
			require.False(t, Is(target))
		}
	})
}

// A zone has an SRV record for each of its hosts.
type zone []string

func (z zone) LookupSRV(context.Context, string, string, string) (_ string, records []*net.SRV, _ error) {
	for i, host := range z {
		records = append(records, &net.SRV{Target: host, Port: uint16(i + 1)})
	}
	return "", records, nil
}

func (zone) Resolve(ctx context.Context, host string) ([]netip.Addr, error) {
	switch host {
	case "silent":
		<-ctx.Done()
		return nil, ctx.Err()
	case "gone":
		return nil, &net.DNSError{IsNotFound: true}
	}
	return []netip.Addr{netip.MustParseAddr(host)}, nil
}

func TestLookupWithDeadHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		began := time.Now()
		addrs, err := Lookup(ctx, zone{"silent", "gone", "::ffff:10.0.0.1"}, "name")
		require.NoError(t, err)
		require.Equal(t, []netip.AddrPort{netip.MustParseAddrPort("10.0.0.1:3")}, addrs)
		require.Equal(t, patience, time.Since(began))

		_, err = Lookup(ctx, zone{"."}, "name")
		require.ErrorContains(t, err, "no usable SRV records")
		_, err = Lookup(ctx, zone{"gone", "silent"}, "name")
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}
