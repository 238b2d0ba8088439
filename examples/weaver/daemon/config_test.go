package daemon

import (
	"context"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/policy/enforce"
	"github.com/overweave/overweave/ipam"
	"github.com/overweave/overweave/mesh/peer"
)

// TestSplit checks that every field of Config reaches the core or a feature.
func TestSplit(t *testing.T) {
	samples := []any{
		"x", true, 1, uint16(1), time.Second, peer.Name(1), ModeBridge, []string{"x"}, []byte("x"),
		netip.IPv6Loopback(), netip.MustParsePrefix("10.0.0.0/8"), []netip.Prefix{{}}, ipam.Observer(),
		func(context.Context, *enforce.Enforcer) error { return nil }, Docker{Plugin: true}, slog.Default(),
	}
	for _, field := range reflect.VisibleFields(reflect.TypeFor[Config]()) {
		i := slices.IndexFunc(samples, func(v any) bool { return reflect.TypeOf(v) == field.Type })
		require.GreaterOrEqual(t, i, 0, "no sample for %s", field.Name)
		var c Config
		reflect.ValueOf(&c).Elem().FieldByIndex(field.Index).Set(reflect.ValueOf(samples[i]))
		got := reflect.ValueOf(c.split())
		require.False(t, got.IsZero(), field.Name)
		if same := got.FieldByName(field.Name); same.IsValid() {
			require.False(t, same.IsZero(), field.Name)
		}
	}
}
