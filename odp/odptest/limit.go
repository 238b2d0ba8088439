package odptest

import (
	"maps"
	"slices"
	"syscall"

	"github.com/overweave/overweave/odp"
)

// Values of enum ovs_ct_limit_cmd and enum ovs_ct_limit_attr, and the size of struct ovs_zone_limit.
const (
	cmdLimitSet = 1
	cmdLimitDel = 2
	cmdLimitGet = 3

	limitZones   = 1
	zoneLimitLen = 12
)

// zoneLimit returns the connection limit that applies to a zone. Zero means no limit.
func (k *Kernel) zoneLimit(zone int32) uint32 {
	if limit, own := k.limits[zone]; own {
		return limit
	}
	return k.limits[odp.DefaultZone]
}

// zoneLimits answers a request for the connection limits of the network namespace.
func (k *Kernel) zoneLimits(r request) ([][]byte, syscall.Errno) {
	list, hasList := r.attrs[limitZones]
	if !hasList && r.cmd != cmdLimitGet || len(list)%zoneLimitLen != 0 {
		return nil, syscall.EINVAL
	}
	var wanted []int32
	if !hasList {
		wanted = slices.Sorted(maps.Keys(k.limits))
	}
	for entry := range slices.Chunk(list, zoneLimitLen) {
		switch zone := int32(number(entry[:4])); {
		case r.cmd == cmdLimitGet:
			wanted = append(wanted, zone)
		case r.cmd == cmdLimitSet:
			k.limits[zone] = number(entry[4:8])
		case r.cmd == cmdLimitDel && zone == odp.DefaultZone:
			k.limits[zone] = 0
		case r.cmd == cmdLimitDel:
			delete(k.limits, zone)
		}
	}
	var words []uint32
	for _, zone := range wanted {
		var count uint32
		if zone != odp.DefaultZone {
			count = k.conntrack.count(uint16(zone))
		}
		words = append(words, uint32(zone), k.zoneLimit(zone), count)
	}
	reply := begin(famLimit, r.seq, r.sock.port, r.cmd, r.dp)
	reply.U32s(limitZones, words)
	if reply.Err != nil {
		return nil, syscall.EMSGSIZE
	}
	return [][]byte{finish(reply)}, 0
}
