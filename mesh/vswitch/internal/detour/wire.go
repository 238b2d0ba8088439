package detour

import (
	"encoding/binary"
	"math"
	"time"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/peer"
)

// The messages of section 7 of docs/protocol/failover.md. Both begin with a peer name and a byte of flags.
const (
	tagQuery  = 1
	tagReport = 2

	queryLen  = peer.NameSize + 1
	reportLen = queryLen + 4 + 4 + 2 + 2 + 4 + 4

	flagSurvey    = 1 // in a query
	flagCongested = 1 // in a report
)

func appendQuery(b []byte, dst peer.Name, survey bool) []byte {
	if survey {
		return append(dst.AppendBytes(b), flagSurvey)
	}
	return append(dst.AppendBytes(b), 0)
}

// parseQuery ignores unknown flags, and bytes after the last field.
func parseQuery(b []byte) (dst peer.Name, survey, ok bool) {
	if len(b) < queryLen {
		return 0, false, false
	}
	return leadingName(b), b[peer.NameSize]&flagSurvey != 0, true
}

func appendReport(b []byte, dst peer.Name, q overlay.Quality) []byte {
	var flags byte
	if q.Congested {
		flags = flagCongested
	}
	b = append(dst.AppendBytes(b), flags)

	b = binary.BigEndian.AppendUint32(b, microseconds(q.Base))
	b = binary.BigEndian.AppendUint32(b, microseconds(q.Smoothed))
	b = binary.BigEndian.AppendUint16(b, uint16(q.Recent.Probes))
	b = binary.BigEndian.AppendUint16(b, uint16(q.Recent.Lost))
	b = binary.BigEndian.AppendUint32(b, q.Total.Probes)
	return binary.BigEndian.AppendUint32(b, q.Total.Lost)
}

// microseconds rounds up, because zero means that a link is unmeasured.
func microseconds(d time.Duration) uint32 {
	return uint32(min((d+time.Microsecond-1)/time.Microsecond, math.MaxUint32))
}

// parseReport ignores unknown flags, and bytes after the last field.
func parseReport(b []byte) (dst peer.Name, q overlay.Quality, ok bool) {
	if len(b) < reportLen {
		return 0, q, false
	}

	fields, order := b[queryLen:], binary.BigEndian
	q = overlay.Quality{
		Base:      time.Duration(order.Uint32(fields)) * time.Microsecond,
		Smoothed:  time.Duration(order.Uint32(fields[4:])) * time.Microsecond,
		Recent:    overlay.ProbeCount{Probes: uint32(order.Uint16(fields[8:])), Lost: uint32(order.Uint16(fields[10:]))},
		Total:     overlay.ProbeCount{Probes: order.Uint32(fields[12:]), Lost: order.Uint32(fields[16:])},
		Congested: b[peer.NameSize]&flagCongested != 0,
	}
	return leadingName(b), q, q.Recent.Lost <= q.Recent.Probes
}

func leadingName(b []byte) peer.Name {
	return peer.Name(binary.BigEndian.Uint16(b))<<32 | peer.Name(binary.BigEndian.Uint32(b[2:]))
}
