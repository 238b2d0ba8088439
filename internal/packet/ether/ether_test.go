package ether

import (
	"bytes"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func tagged(tags int) []byte {
	both := bytes.Repeat([]byte{0x88, 0xa8, 0, 1, 0x81, 0x00, 0, 2}, tags)
	return slices.Concat(make([]byte, 12), both[:tags*TagLen], []byte{0x86, 0xdd})
}

func TestPayload(t *testing.T) {
	for tags := range MaxTags + 1 {
		frame := tagged(tags)
		etherType, offset := Payload(frame)
		require.Equal(t, []int{TypeIPv6, len(frame)}, []int{int(etherType), offset}, "%d tags", tags)
		for size := range frame {
			etherType, _ = Payload(frame[:size])
			require.Zero(t, etherType, "%d tags, cut to %d bytes", tags, size)
		}
	}
	etherType, _ := Payload(tagged(MaxTags + 1))
	require.Zero(t, etherType)
}

func FuzzPayload(f *testing.F) {
	f.Add(tagged(2))
	f.Fuzz(func(t *testing.T, frame []byte) {
		etherType, offset := Payload(frame)
		require.LessOrEqual(t, offset, len(frame))
		require.NotContains(t, []uint16{TypeVLAN, TypeQinQ}, etherType)
	})
}
