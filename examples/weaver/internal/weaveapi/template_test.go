package weaveapi

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMayUseRecords(t *testing.T) {
	for _, template := range []string{"{{.Router.Name}}", "{{ .Version }} {{.DNS.Domain}}", "text"} {
		require.False(t, mayUseRecords(template), template)
	}
	for _, template := range []string{"{{.}}", "{{json .}}", "{{.DNS}}", "{{.DNS.Entries}}", "{{.Version}}{{len .DNS.Entries}}", "{{$}}"} {
		require.True(t, mayUseRecords(template), template)
	}
}
