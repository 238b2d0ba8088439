package nlmsg

import (
	"slices"
	"testing"

	"github.com/mdlayher/netlink"
	"github.com/stretchr/testify/require"
)

// FuzzAttributes compares the encoder with the library's decoder, and decodes arbitrary bytes.
func FuzzAttributes(f *testing.F) {
	f.Add([]byte("odd"), []byte{})
	f.Add([]byte{0xff, 0xff, 1, 0, 9}, Attr(1, []byte{2}))
	f.Fuzz(func(t *testing.T, a, b []byte) {
		a, b = a[:min(len(a), 1000)], b[:min(len(b), 1000)]
		list := Value(slices.Concat(Attr(1, a), Attr(netlink.Nested|2, Attr(3, b))))
		decoded, err := netlink.UnmarshalAttributes(list)
		require.NoError(t, err)
		require.Len(t, decoded, 2)
		require.Equal(t, string(a), string(decoded[0].Data))
		require.Equal(t, string(a), string(list.Get(1)))
		require.Equal(t, string(b), string(list.Get(2).Get(3)))
		require.NotNil(t, list.Get(2).Get(3), "an empty attribute is not missing")
		require.Nil(t, list.Get(3))
		require.LessOrEqual(t, len(After(len(b), a).Get(1)), len(a))
	})
}
