package ipfix

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/flowlog"
	"github.com/overweave/overweave/fastdp/snapshot"
	"github.com/overweave/overweave/internal/lab/labtest"
)

func update(id uint64, source, destination string) flowlog.Update {
	u := flowlog.Update{ID: id, SentDelta: flowlog.Counters{Packets: 1, Bytes: 100}}
	u.Protocol, u.Start, u.End = 6, time.Unix(1700000000, 0), time.Unix(1700000002, 0)
	u.Source, u.Destination = flowlog.Endpoint{Addr: netip.MustParseAddr(source), Port: 40000}, flowlog.Endpoint{Addr: netip.MustParseAddr(destination), Port: 80}
	return u
}

// exportAll exports the updates and stops the exporter.
func exportAll(t *testing.T, w io.Writer, updates ...flowlog.Update) snapshot.Exporter {
	e, err := New(Config{Writer: w})
	require.NoError(t, err)
	for _, u := range updates {
		e.Export(u)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.NoError(t, e.Run(ctx))
	return e.Status()
}

// recording is a Writer that keeps the messages.
type recording struct {
	mu       sync.Mutex
	messages [][]byte
	err      error
}

func (r *recording) Write(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.messages = append(r.messages, slices.Clone(b))
	return len(b), r.err
}

// sets returns the ID of the first set in each message.
func (r *recording) sets() (ids []uint16) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, m := range r.messages {
		ids = append(ids, binary.BigEndian.Uint16(m[headerLen:]))
	}
	return ids
}

func TestTsharkDecodesTheRecords(t *testing.T) {
	allowed, denied := update(1, "10.0.0.1", "10.0.0.2"), update(2, "fd00::1", "fd00::2")
	allowed.ReceivedDelta = flowlog.Counters{Packets: 2, Bytes: 5000}
	allowed.Source.Identity = flowlog.Identity{Name: "web", Namespace: "shop", Host: "h1"}
	allowed.Destination.Identity = flowlog.Identity{Name: "db", Namespace: "data", Host: "h2"}
	allowed.Service = flowlog.Service{Addr: netip.MustParseAddrPort("10.96.0.9:5432"), Name: "data/db"}
	allowed.Ingress = flowlog.Rule{Policy: "data/from-web", Number: 2}
	denied.Denied, denied.Source.Name = true, "x"+strings.Repeat("é", 200)
	var file bytes.Buffer
	exportAll(t, &file, allowed, denied)

	got := labtest.DecodeIPFIX(t, file.Bytes())
	require.Len(t, got, 3)
	for i, want := range []map[string]string{{
		"srcaddr": "10.0.0.1", "dstaddr": "10.0.0.2", "srcport": "40000", "dstport": "80", "protocol": "6", "packets": "1", "octets": "100",
		"timedelta": "2.000000000", "firewall_event": "2", "101": "web", "100": "shop", "104": "h1", "103": "db",
		"102": "data", "105": "h2", "109": "data/db", "106": "\x0a\x60\x00\x09", "111": "data",
		"110": "from-web", "141": "2",
	}, {
		"srcaddr": "10.0.0.2", "srcport": "80", "packets": "2", "octets": "5000", "101": "db", "103": "web",
	}, {
		"srcaddrv6": "fd00::1", "dstaddrv6": "fd00::2", "firewall_event": "3", "101": "x" + strings.Repeat("é", 49),
	}} {
		require.Subset(t, got[i], want, i)
	}
}

func TestICMPTypes(t *testing.T) {
	ping := func(id uint64, protocol, icmpType uint8, source, destination string) flowlog.Update {
		u := update(id, source, destination)
		u.Protocol, u.ICMPType, u.Destination.Port, u.ReceivedDelta = protocol, icmpType, 0, u.SentDelta
		return u
	}
	var file bytes.Buffer
	exportAll(t, &file, ping(1, 1, 8, "10.0.0.1", "10.0.0.2"), ping(2, 58, 128, "fd00::1", "fd00::2"))
	got := labtest.DecodeIPFIX(t, file.Bytes())
	require.Len(t, got, 4)
	for i, want := range []string{"2048", "0", "32768", "33024"} {
		require.Subset(t, got[i], map[string]string{"srcport": "0", "dstport": want}, i)
	}
	require.Subset(t, got[0], map[string]string{"icmp_type_code_ipv4": "0x0800"})
}

func TestMessagesAreBoundedAndNumbered(t *testing.T) {
	long := strings.Repeat("n", 300)
	u := update(1, "fd00::1", "fd00::2")
	u.Source.Identity = flowlog.Identity{Name: long, Namespace: long, Host: long}
	u.Destination.Identity, u.Service.Name = u.Source.Identity, long
	u.Egress = flowlog.Rule{Policy: long + "/" + long, Number: 1 << 30}
	u.Ingress = u.Egress
	synctest.Test(t, func(t *testing.T) {
		var w recording
		e, err := New(Config{Writer: &w})
		require.NoError(t, err)
		// Each record fills a message. Four messages overflow the queue, and the last waits for a flush.
		for range maxQueue + 5 {
			e.Export(u)
		}
		go e.Run(t.Context())
		time.Sleep(2 * flushInterval)
		require.Equal(t, snapshot.Exporter{Exported: maxQueue + 1, Dropped: 4}, e.Status())
		for i, m := range w.messages[1:] {
			require.LessOrEqual(t, len(m), maxMessage)
			if i == maxQueue {
				i += 4 // the gap tells the collector how many records were lost
			}
			require.EqualValues(t, i, binary.BigEndian.Uint32(m[8:]))
		}
	})
}

func TestActiveTimeoutAndTemplates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w recording
		e, err := New(Config{Writer: &w})
		require.NoError(t, err)
		go e.Run(t.Context())
		u := update(1, "10.0.0.1", "10.0.0.2")
		u.Open = true
		for range 50 {
			e.Export(u)
			time.Sleep(time.Second)
		}
		require.Empty(t, w.sets())
		time.Sleep(15 * time.Second)
		require.Equal(t, []uint16{templateSetID, template4}, w.sets())
		const octets = headerLen + setHeaderLen + 8 + 8 + 4 + 4 + 2 + 2 + 2 + 1 + 8
		require.EqualValues(t, 5000, binary.BigEndian.Uint64(w.messages[1][octets:]))

		exported := u.End
		u.Open, u.End = false, u.End.Add(time.Minute)
		for _, pause := range []time.Duration{templateInterval, 2 * time.Second} {
			e.Export(u)
			time.Sleep(pause)
		}
		require.Equal(t, []uint16{templateSetID, template4, template4, templateSetID, template4}, w.sets())
		require.EqualValues(t, exported.UnixMilli(), binary.BigEndian.Uint64(w.messages[2][headerLen+setHeaderLen:]), "starts where the previous record ended")
	})
}

func TestFailedWritesAreCounted(t *testing.T) {
	s := exportAll(t, &recording{err: errors.New("refused")}, update(1, "10.0.0.1", "10.0.0.2"))
	require.Equal(t, snapshot.Exporter{Dropped: 1, Fault: "refused"}, s)
}
