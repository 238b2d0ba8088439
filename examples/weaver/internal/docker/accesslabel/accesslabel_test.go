package accesslabel

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParse(t *testing.T) {
	lists, err := Parse(map[string]string{From: "any", To: "DB:5432 web", "overweave.service": "app"})
	require.NoError(t, err)
	require.Nil(t, lists.From)
	require.Equal(t, "db:5432,web", lists.To.String())
	require.False(t, Present(map[string]string{"overweave.service": "app"}))

	for says, labels := range map[string]map[string]string{
		"label overweave.allow-to: empty list":           {To: ""},
		`label overweave.allow-from: invalid rule "a:0"`: {From: "b, a:0", To: "none"},
		`unknown label "weave.allow-to"`:                 {"weave.allow-to": "db"},
		`unknown label "allow_from"`:                     {"allow_from": "db"},
		`unknown label "overweave.allowto"`:              {"overweave.allowto": "db"},
		`unknown label "overweave.alow-form"`:            {"overweave.alow-form": "db"},
		`unknown label "overweave.deny"`:                 {"overweave.deny": "db"},
		`unknown label "overweave.only-from"`:            {"overweave.only-from": "db"},
		`unknown label "overweave.route"`:                {"overweave.route": "exit"},
		`unknown label "Overweave.Routes"`:               {"Overweave.Routes": "exit"},
		`unknown label "Overweave.Allow-To "`:            {"Overweave.Allow-To ": "db"},
	} {
		require.True(t, Present(labels), says)
		_, err := Parse(labels)
		require.ErrorContains(t, err, says)
	}
}

func TestUnknown(t *testing.T) {
	labels := map[string]string{Routes: "exit", Service: "app", "overweave.services": "app", "overweave.owner": "me", "traefik.route": "web"}
	require.Equal(t, []string{"overweave.owner", "overweave.services"}, Unknown(labels))
	require.False(t, Present(labels), "these labels must not keep a container from starting")
}
