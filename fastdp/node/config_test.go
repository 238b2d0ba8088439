package node

import (
	"log/slog"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/fastdp/handover"
)

func TestInvalidConfig(t *testing.T) {
	dir := t.TempDir()
	tuned := func(tune func(*Settings)) Config { return Config{Dir: dir, Plaintext: true, Tune: tune} }
	for want, c := range map[string]Config{
		"missing Config.Dir":      {Password: "secret"},
		"set Config.Plaintext":    {Dir: dir},
		"are both set":            {Dir: dir, Password: "secret", Plaintext: true},
		"Config.Peers":            {Dir: dir, Plaintext: true, Peers: []string{"a:b:c"}},
		"without host bits":       {Dir: dir, Plaintext: true, Range: netip.MustParsePrefix("10.32.0.1/12")},
		"Settings.Mesh.Password":  tuned(func(s *Settings) { s.Mesh.Password = []byte("secret") }),
		"Settings.Host.Networks":  tuned(func(s *Settings) { s.Host.Networks = s.IPAM.Universe }),
		"Settings.Host.Handover":  tuned(func(s *Settings) { s.Host.Handover = new(handover.Store) }),
		"Settings.Resolver.Log":   tuned(func(s *Settings) { s.Resolver.Log = slog.Default() }),
		"Settings.Mesh.Name":      tuned(func(s *Settings) { s.Mesh.Name = 1 << 40 }),
		"use the next port":       tuned(func(s *Settings) { s.Mesh.Listen = netip.MustParseAddrPort("0.0.0.0:65535") }),
		"it must not be negative": tuned(func(s *Settings) { s.Grace = -1 }),
	} {
		_, err := Join(t.Context(), c)
		require.ErrorContains(t, err, want)
	}
}
