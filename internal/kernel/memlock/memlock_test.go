package memlock

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestChargesEBPF(t *testing.T) {
	for release, want := range map[string]bool{
		"4.18.0-553.el8_10.x86_64": true,
		"5.4.0-216-generic":        true,
		"5.10.0-32-amd64":          true,
		"5.11.0":                   false,
		"6.1.0-50-amd64":           false,
		"":                         false,
	} {
		require.Equal(t, want, chargesEBPF(release), release)
	}
}
