package group

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestPartEndsEarly checks that the group ends if a part ends early.
func TestPartEndsEarly(t *testing.T) {
	g := New(t.Context())
	g.Service("walker", func(ctx context.Context) error { <-ctx.Done(); return nil })
	g.Service("sleeper", func(context.Context) error { return nil })
	require.EqualError(t, g.Wait(), "sleeper ended unexpectedly")
}
