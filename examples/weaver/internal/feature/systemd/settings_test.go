package systemd

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseSettings(t *testing.T) {
	for text, want := range map[string]Settings{
		"\n":                             {},
		"WEAVER_FLAGS=--port 7000":       {Flags: []string{"--port", "7000"}},
		"WEAVER_FLAGS=--a \\\n  --b\n":   {Flags: []string{"--a", "--b"}},
		`WEAVER_FLAGS='--a="b c"' --d=$`: {Flags: []string{"--a=b c--d=$"}},
		"#WEAVER_FLAGS=--a\nWEAVE_PASSWORD='x\ny'\n PEERS = a\nGOMAXPROCS=4": {
			Peers:    []string{"a"},
			Env:      []string{"WEAVE_PASSWORD=x\ny", "GOMAXPROCS=4"},
			Password: "WEAVE_PASSWORD='x\ny'\n",
			Rest:     "#WEAVER_FLAGS=--a\nGOMAXPROCS=4\n",
		},
		"WEAVE_PASSWORD=a b \r\nPEERS=\"c\"\r\n": {Peers: []string{"c"}, Env: []string{"WEAVE_PASSWORD=a b"}, Password: "WEAVE_PASSWORD=a b \r\n"},
		`WEAVE_PASSWORD=a\  `:                    {Env: []string{"WEAVE_PASSWORD=a "}, Password: `WEAVE_PASSWORD=a\  ` + "\n"},
		formerHeading + "\n":                     {},
	} {
		require.Equal(t, want, ParseSettings(text), text)
	}
}

func TestSettingsWith(t *testing.T) {
	old := ParseSettings("GOMAXPROCS=4\nWEAVE_PASSWORD=old\nPEERS=a\n")
	text, err := old.With(nil, nil)
	require.NoError(t, err)
	require.Contains(t, text, "\nWEAVE_PASSWORD=old\n")

	require.Equal(t, []string{"GOMAXPROCS=4"}, old.WithoutPassword().Env)
	text, err = old.WithoutPassword().With([]string{"--plugin", "--db-prefix=/a b/"}, []string{"b", "c"})
	require.NoError(t, err)
	require.Equal(t, "GOMAXPROCS=4\n"+heading+"\nWEAVER_FLAGS=\"--plugin '--db-prefix=/a b/'\"\nPEERS=\"b c\"\n", text)

	_, err = ParseSettings("export WEAVE_PASSWORD=hunter2\n").With(nil, nil)
	require.ErrorContains(t, err, `"export"`)
	require.NotContains(t, err.Error(), "hunter2")
	_, err = Settings{}.With([]string{"--nickname=a\nPEERS=b"}, nil)
	require.ErrorContains(t, err, "control characters")
}

func TestFlagsSurvive(t *testing.T) {
	alphabet := []rune("a= '\"\\$`%#;ä\u00a0")
	random := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		flags := make([]string, 1+random.IntN(3))
		for i := range flags {
			for range random.IntN(6) {
				flags[i] += string(alphabet[random.IntN(len(alphabet))])
			}
		}
		text, err := Settings{Rest: "# mine\n"}.With(flags, []string{"peer"})
		require.NoError(t, err)
		require.Equal(t, Settings{Flags: flags, Peers: []string{"peer"}, Rest: "# mine\n"}, ParseSettings(text), text)
	}
}

// FuzzSettings checks that no previous content of the file changes the flags that are written to it.
func FuzzSettings(f *testing.F) {
	for text := range environments {
		f.Add(text, "--a='b c'")
	}
	f.Fuzz(func(t *testing.T, old, flag string) {
		if text, err := ParseSettings(old).With([]string{flag}, nil); err == nil {
			require.Equal(t, []string{flag}, ParseSettings(text).Flags)
		}
	})
}
