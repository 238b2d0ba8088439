package flowlog

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func attribute(kind uint16, parts ...[]byte) []byte {
	value := slices.Concat(parts...)
	b := binary.NativeEndian.AppendUint16(binary.NativeEndian.AppendUint16(nil, uint16(4+len(value))), kind)
	return append(append(b, value...), make([]byte, -len(value)&3)...)
}

// sampleMessage describes a closed TCP connection. The tests with a real kernel cover the other cases.
func sampleMessage() []byte {
	tuple := func(kind uint16, from, to byte) []byte {
		return attribute(kind|0x8000,
			attribute(tupleIP, attribute(ipv4Source, []byte{10, 0, 0, from}), attribute(ipv4Destination, []byte{10, 0, 0, to})),
			attribute(tupleProto, attribute(protoNumber, []byte{6}), attribute(protoSourcePort, []byte{0, from}), attribute(protoDestinationPort, []byte{0, to})))
	}
	return slices.Concat(make([]byte, nfgenmsgLen), tuple(attrOriginal, 1, 2), tuple(attrReply, 2, 1),
		attribute(attrProtoInfo, attribute(protoInfoTCP, attribute(tcpState, []byte{tcpTimeWait}))),
		attribute(attrCountersOriginal, attribute(countersPackets, []byte{0, 0, 0, 0, 0, 0, 0, 3}), attribute(countersBytes, []byte{0, 0, 0, 0, 0, 0, 1, 0})))
}

func FuzzParseEntry(f *testing.F) {
	f.Add(sampleMessage())
	f.Add(sampleMessage()[:50])
	f.Fuzz(func(t *testing.T, b []byte) {
		if e, ok := parseEntry(b); ok {
			r := e.record()
			require.True(t, r.Source.Addr.IsValid() && r.Destination.Addr.IsValid())
		}
	})
}

// handleEvent returns a function that decodes and reports one short connection.
func handleEvent(t testing.TB) func() {
	r, message, now := newRig(Config{Select: func(*Record) bool { return true }}), sampleMessage(), time.Now()
	r.report = func(u Update) {
		if u.Sent != (Counters{Packets: 3, Bytes: 256}) {
			t.Fatal(u.Sent)
		}
	}
	return func() {
		e, ok := parseEntry(message)
		if !ok || !e.closed {
			t.Fatal("not decoded")
		}
		r.destroy(&e, now)
	}
}

func TestEventsDoNotAllocate(t *testing.T) { require.Zero(t, testing.AllocsPerRun(10, handleEvent(t))) }

func BenchmarkEvent(b *testing.B) {
	handle := handleEvent(b)
	for b.Loop() {
		handle()
	}
}
