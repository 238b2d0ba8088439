package install

import (
	"path"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/launch"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
)

func TestDroppedInUse(t *testing.T) {
	old := parse("--spoof-guard --operator-key=k --log-level=debug --mtu=1400")
	next := parse("--mtu=1300")
	member := reportWith(working)

	require.Empty(t, DroppedInUse(old, next, &api.Report{}))
	require.Equal(t, []string{"--spoof-guard (this host has workloads)"}, DroppedInUse(old, next, &api.Report{Attachments: make([]api.Attachment, 1)}))
	require.Equal(t, []string{"--operator-key=k (this host is part of a cluster)"}, DroppedInUse(old, next, &member))
	require.Len(t, DroppedInUse(old, next, nil), 2, "a stopped daemon says nothing about what is in use")
}

func TestNeededFlagsExist(t *testing.T) {
	flags := &userinput.FlagSet{FlagSet: pflag.NewFlagSet("launch", pflag.ContinueOnError)}
	new(launch.Config).AddFlags(flags)

	for pattern := range strings.FieldsSeq(neededByWorkloads + " " + neededByPeers) {
		found := false
		flags.VisitAll(func(f *pflag.Flag) {
			match, err := path.Match(pattern, f.Name)
			require.NoError(t, err)
			found = found || match
		})
		require.True(t, found, pattern)
	}
}
