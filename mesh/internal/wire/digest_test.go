package wire

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/internal/reason"
)

func TestMalformedChannelMessages(t *testing.T) {
	for _, body := range [][]byte{nil, {2, 'a'}, {1, 'a', 1, 2, 3}} {
		_, _, err := ParseChannelMessage(body, 2)
		require.ErrorIs(t, err, reason.ErrMalformed)
	}
}

func FuzzChannelMessage(f *testing.F) {
	f.Add([]byte("\x05namesdigest"))
	f.Fuzz(func(t *testing.T, body []byte) {
		if channel, value, err := ParseChannelMessage(body, 100); err == nil {
			require.Equal(t, body, ChannelMessage(DeltaPull, string(channel), value)[2:])
		}
	})
}
