package cli

import (
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
)

func TestTypedListBesideStoredMistake(t *testing.T) {
	read := func(typed string) error {
		r := api.AttachRequest{AllowFrom: "web:53/tcp,udp", StoredLists: true}
		flags := &userinput.FlagSet{FlagSet: new(cobra.Command).Flags()}
		addAccessFlags(flags, &r)
		require.NoError(t, flags.Set("allow-to", typed))
		return flags.Read()
	}
	require.NoError(t, read("db:53"))
	require.ErrorContains(t, read("db:53/tcp,udp"), `allow-to: invalid rule "udp"`)
}
