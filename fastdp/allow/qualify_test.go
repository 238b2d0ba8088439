package allow

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestQualifyAlias(t *testing.T) {
	for _, tt := range []struct {
		name, domain, want string
		outside            bool
	}{
		{"DB.shop.Weave.Internal.", "weave.local", "db.shop.weave.local.", false},
		{"*.weave.internal", "weave.local", "*.weave.local.", false},
		{"weave.internal", "weave.local", "weave.local.", false},
		{"db.unweave.internal", "weave.local", "db.unweave.internal.", true},
		{"db.weave.internal", "corp.local", "db.weave.internal.", true},
		{"db.corp.internal", "corp.local", "db.corp.internal.", true},
	} {
		got, outside := Qualify(tt.name, tt.domain, "shop")
		require.Equal(t, tt.want, got)
		require.Equal(t, tt.outside, outside, tt.name)
	}
}

func TestNameEndingLikeDomainIsOutside(t *testing.T) {
	_, outside := Qualify("db.unweave.local", "weave.local", "")
	require.True(t, outside)
}
