package input

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAllowedAddresses(t *testing.T) {
	for text, want := range map[string]string{
		"10.32.0.9":                      "[10.32.0.9/32]",
		" 10.32.0.9/32\r\n":              "[10.32.0.9/32]",
		"10.32.5.0/24, 10.32.0.9":        "[10.32.0.9/32 10.32.5.0/24]",
		"10.32.0.9;10.32.0.9 [fd00::9],": "[10.32.0.9/32 fd00::9/128]",
		"::ffff:10.32.0.9":               "[10.32.0.9/32]",
	} {
		list, err := AllowedAddresses(text)
		require.NoError(t, err, "%q", text)
		require.Equal(t, want, fmt.Sprint(list), "%q", text)
	}

	for text, cause := range map[string]string{
		"10.32.0.9/12":    "write 10.32.0.9 for the address, or 10.32.0.0/12 for the whole subnet",
		"web":             `invalid IP address or subnet "web"`,
		"fd00::9%eth0":    "invalid IP address or subnet",
		"0.0.0.0/0":       "not usable for hosts",
		"224.0.0.18":      "not usable for hosts",
		"none, 10.32.0.9": `invalid IP address or subnet "none"`,
	} {
		_, err := AllowedAddresses(text)
		require.ErrorContains(t, err, cause, "%q", text)
	}
}

// TestNoAllowedAddresses checks the difference between keeping a workload's list and emptying it.
func TestNoAllowedAddresses(t *testing.T) {
	list, err := AllowedAddresses(" ")
	require.NoError(t, err)
	require.Nil(t, list)

	list, err = AllowedAddresses("None")
	require.NoError(t, err)
	require.Equal(t, []netip.Prefix{}, list)
}

func TestRandomAllowedAddresses(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		var text strings.Builder
		distinct := map[netip.Prefix]bool{}
		for range random.IntN(2 * maxAllowedAddresses) {
			p := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 32, 0, byte(random.IntN(64))}), 30+random.IntN(3)).Masked()
			distinct[p] = true
			text.WriteString(p.String() + []string{",", ";", " ", ", ", "\n"}[random.IntN(5)])
		}

		list, err := AllowedAddresses(text.String())
		if len(distinct) > maxAllowedAddresses {
			require.ErrorContains(t, err, "too many")
			continue
		}
		require.NoError(t, err)
		require.Len(t, list, len(distinct))
		require.True(t, slices.IsSortedFunc(list, netip.Prefix.Compare))
	}
}

// FuzzAllowedAddresses checks that an accepted list is accepted again unchanged.
func FuzzAllowedAddresses(f *testing.F) {
	for _, seed := range []string{"", "none", "10.32.0.9", "10.32.5.0/24;[fd00::9]", "10.32.0.9/12"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		list, err := AllowedAddresses(text)
		if err != nil || len(list) == 0 {
			return
		}
		again, err := AllowedAddresses(strings.Trim(fmt.Sprint(list), "[]"))
		require.NoError(t, err)
		require.Equal(t, list, again)
	})
}
