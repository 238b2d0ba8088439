package conntrack

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/kernel/nlmsg"
)

// sampleMessage describes a closed TCP connection. The tests with a real kernel cover the other cases.
func sampleMessage() []byte {
	tuple := func(kind uint16, from, to byte) []byte {
		return nlmsg.Attr(kind|0x8000,
			nlmsg.Attr(tupleIP, nlmsg.Attr(ipv4Source, []byte{10, 0, 0, from}), nlmsg.Attr(ipv4Destination, []byte{10, 0, 0, to})),
			nlmsg.Attr(tupleProto, nlmsg.Attr(protoNumber, []byte{6}), nlmsg.Attr(protoSourcePort, []byte{0, from}), nlmsg.Attr(protoDestinationPort, []byte{0, to})))
	}
	return slices.Concat(make([]byte, headerLen), tuple(attrOriginal, 1, 2), tuple(attrReply, 2, 1),
		nlmsg.Attr(attrProtoInfo, nlmsg.Attr(protoInfoTCP, nlmsg.Attr(tcpState, []byte{tcpTimeWait}))),
		nlmsg.Attr(attrCountersOriginal, nlmsg.Attr(countersPackets, []byte{0, 0, 0, 0, 0, 0, 0, 3}), nlmsg.Attr(countersBytes, []byte{0, 0, 0, 0, 0, 0, 1, 0})))
}

func FuzzParseEntry(f *testing.F) {
	f.Add(sampleMessage())
	f.Add(sampleMessage()[:50])
	f.Fuzz(func(t *testing.T, b []byte) {
		if e, ok := Parse(b); ok {
			require.True(t, e.Original.Source.IsValid() && e.Reply.Source.IsValid())
		}
	})
}

func TestParseDoesNotAllocate(t *testing.T) {
	var e Entry
	message := sampleMessage()
	require.Zero(t, testing.AllocsPerRun(10, func() { e, _ = Parse(message) }))
	require.True(t, e.Closed() && e.Counted && !e.Translated())
	require.Equal(t, Counters{Packets: 3, Bytes: 256}, e.Sent)
}

func BenchmarkParse(b *testing.B) {
	message := sampleMessage()
	for b.Loop() {
		Parse(message)
	}
}
