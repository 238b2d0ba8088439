package network

import (
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRouteLogIsBounded(t *testing.T) {
	route := func(i uint64) offerRecord {
		return offerRecord{Offer: Offer{Prefix: netip.PrefixFrom(fromNumber(192<<24+i), 32)}}
	}
	log := routeLog{Disk: "first"}
	set := func(offers ...offerRecord) { log = log.with(log.changesTo(offers, time.UnixMilli(1))) }

	set(route(0), route(1))
	backup := log
	for i := range uint64(maxLogged + 10) {
		set(route(0), route(2+i))
	}

	require.Len(t, log.Changes, maxLogged)
	require.Equal(t, backup.Changes[0], log.Changes[0], "a route in use is never dropped")
	require.Empty(t, log.lacks(backup), "a route must not return because its removal was dropped")
	require.Len(t, backup.lacks(log), maxLogged-1)
	require.Empty(t, routeLog{Disk: "second"}.lacks(log), "a gateway that was reset has no routes")
}
