package floodfilter

import (
	"bytes"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

var example = &Filter{
	Range:   netip.MustParsePrefix("10.32.0.0/12"),
	Default: true,
	Subnets: []netip.Prefix{netip.MustParsePrefix("10.39.255.0/24")},
}

func TestPasses(t *testing.T) {
	member, stranger := [6]byte{2, 0x77, 10, 39, 255, 7}, [6]byte{2, 0x77, 10, 39, 254, 7}
	ordinary, lookalike := [6]byte{6, 1, 10, 39, 254, 7}, [6]byte{2, 0x77, 192, 0, 2, 1}

	named := *example
	named.Default = false
	for source, want := range map[[6]byte][2]bool{
		member:    {true, true},
		stranger:  {false, false},
		ordinary:  {true, false},
		lookalike: {true, false},
	} {
		require.Equal(t, want, [2]bool{example.Passes(source), named.Passes(source)}, "%x", source)
		require.True(t, (*Filter)(nil).Passes(source))
	}
}

func TestEncoding(t *testing.T) {
	message := []byte{1, 10, 32, 0, 0, 12, 10, 39, 255, 0, 24}
	require.Equal(t, message, example.Encode())
	require.Equal(t, example, Parse(message))

	for what, b := range map[string][]byte{
		"empty":            (*Filter)(nil).Encode(),
		"no range":         {1},
		"truncated":        message[:10],
		"unknown flag":     {3, 10, 32, 0, 0, 12},
		"invalid prefix":   {1, 10, 32, 0, 0, 33},
		"too many subnets": append(message, bytes.Repeat(message[6:], MaxSubnets)...),
	} {
		require.Nil(t, Parse(b), what)
	}
}

func FuzzParse(f *testing.F) {
	f.Add(example.Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if filter := Parse(b); filter != nil {
			require.Equal(t, b, filter.Encode())
		}
	})
}
