package cli

import (
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
)

// TestListingsHaveJSON recognizes a listing by its name, or by the verb of its description.
func TestListingsHaveJSON(t *testing.T) {
	listing := regexp.MustCompile(`^(list|status) |^\S+ (List|Show|Print) `)
	others := []string{"version", "ui", "export", "cluster manifest", "policy explain", "policy suggest"} // a word, a page, YAML or prose
	eachCommand(func(cmd *cobra.Command, path []string) {
		name := strings.Join(path, " ")
		if !cmd.HasSubCommands() && listing.MatchString(cmd.Name()+" "+cmd.Short) && !slices.Contains(others, name) {
			require.NotNil(t, cmd.Flags().Lookup("json"), "weaver %s has no --json", name)
		}
	})
}

func TestListingsAsJSON(t *testing.T) {
	const (
		report = `{"Networks": {"Networks": [{"name": "shop", "id": "0123456789ab", "subnet": "10.40.0.0/24"}]},
			"Attachments": [{"networkID": "0123456789ab"}]}`
		survey = `{"self": "0a:00:00:00:00:01", "revoked": [{"name": "0a:00:00:00:00:02"}],
			"peers": [{"identity": {"name": "0a:00:00:00:00:01"}, "nickname": "a", "passwords": ["1234"]}]}`
		absent = `[{"name": "0a:00:00:00:00:02", "nickname": "revoked"}, {"name": "0a:00:00:00:00:03", "nickname": "laptop", "seen": "2027-01-04T18:30:00Z"}]`
	)
	offline := `"name": "0a:00:00:00:00:03", "nickname": "laptop", "problem": "offline since ` +
		time.Date(2027, 1, 4, 18, 30, 0, 0, time.UTC).Local().Format("2006-01-02 15:04") + `"`
	daemon := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.Contains(r.URL.Path, "report"):
			_, _ = io.WriteString(w, report)
		case strings.Contains(r.URL.Path, "absent"):
			_, _ = io.WriteString(w, absent)
		default:
			_, _ = io.WriteString(w, survey)
		}
	}))
	defer daemon.Close()
	for line, want := range map[string]string{
		"network list":      `[{"name": "shop", "id": "0123456789ab", "subnet": "10.40.0.0/24", "attached": 1, "conflict": false}]`,
		"route list":        `[]`,
		"peers list":        `[{"name": "0a:00:00:00:00:01", "nickname": "a"}, {` + offline + `}, {"name": "0a:00:00:00:00:02", "revoked": true}]`,
		"peers list --self": `[{"name": "0a:00:00:00:00:01", "nickname": "a"}]`,
		"password status":   `[{"name": "0a:00:00:00:00:01", "nickname": "a", "state": "this host", "passwords": ["1234"]}, {"state": "offline", ` + offline + `}]`,
	} {
		out, err := weaver(t, append(strings.Fields(line), "--json", "--http-addr", daemon.URL)...)
		require.NoError(t, err, line)
		require.JSONEq(t, want, out, line)
	}
}
