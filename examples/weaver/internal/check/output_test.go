package check

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWrite(t *testing.T) {
	var b strings.Builder
	require.NoError(t, Write(&b, []Result{
		note("links", "no peers are connected"),
		{Check: "kernel", State: OK, Text: "slow", Detail: strings.Repeat("0123456789 ", 8)},
		{Check: "daemon", State: Failed, Text: "broken", Remedy: "mend it"},
		{Check: "daemon", State: Failed, Text: "closed", Remedy: "open it", Fix: "ufw allow 6783"},
	}))
	require.Equal(t, `note     links      no peers are connected
ok       kernel     slow
                       0123456789 0123456789 0123456789 0123456789 0123456789 0123456789 0123456789
                       0123456789
failed   daemon     broken
                    Remedy: mend it
failed   daemon     closed
                    -> ufw allow 6783
`, b.String())
}
