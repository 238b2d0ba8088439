package passwordfile

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func read(t *testing.T, text string, secret bool) (Contents, error) {
	path := filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	return File{Path: path, Secret: secret}.Read()
}

func TestRead(t *testing.T) {
	const a, b = "aaaaaaaaaaaaaaaa", "ääääääääääääääää"
	const wrapped = a + a + a + a + "\nAA=="
	const pem = "-----BEGIN PRIVATE KEY-----\n" + a + "\n-----END PRIVATE KEY-----"
	for text, want := range map[string]Contents{
		"secret":                            {Listed: []string{"secret"}},
		"\ufeff two words \r\n\r\n":         {Listed: []string{" two words "}, Terminated: true},
		a + "\r\n\r\n" + b + "\n" + a:       {Listed: []string{a, b}, Former: []string{a + "\n\n" + b + "\n" + a}, Unmarked: true},
		"#Keyring \nnew\n\"o\\nld\"\nnew\n": {Listed: []string{"new", "o\nld"}, Former: []string{"#Keyring \nnew\n\"o\\nld\"\nnew"}, Terminated: true},
		"new one\nold!\n":                   {Listed: []string{"new one", "old!"}, Former: []string{"new one\nold!"}, Unmarked: true, Terminated: true},
		"\nsecret":                          {Listed: []string{"secret"}, Former: []string{"\nsecret"}},

		// These files keep the meaning that they had as a single password.
		pem:                {Listed: []string{pem}, Ambiguous: true},
		wrapped:            {Listed: []string{wrapped}, Ambiguous: true},
		"x\x01\xf3\ny\x7f": {Listed: []string{"x\x01\xf3\ny\x7f"}},
	} {
		got, err := read(t, text, false)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
	for text, want := range map[string]string{
		" \n": "is empty", Marker + "\n": "is empty", Marker + "\n\"a": "invalid quotes", Marker + "\n\"\"": "invalid quotes",
		Marker + "\n1\n2\n3\n4\n5\n6\n7": "the limit is 6",
	} {
		_, err := read(t, text, false)
		require.ErrorContains(t, err, want)
	}
}

// A line that anybody can guess must not become a password by an upgrade.
func TestPublicLineIsNoPassword(t *testing.T) {
	for _, line := range []string{
		"#managed-by-puppet", "$ANSIBLE_VAULT;1.1;AES256", "-----BEGIN-SECRET-----", "cluster=production", "kind: Secret", "================",
	} {
		whole := line + "\noZ0m3k1Vq8hJ2wXr5tYb7uNc9eLd4sAf"
		c, err := read(t, whole+"\n", false)
		require.NoError(t, err)
		require.Equal(t, [][]byte{[]byte(whole)}, c.Keyring())
	}
}

func TestCommentsAreNoPasswords(t *testing.T) {
	lines := []string{Marker, "# new", "//Zm9y # kept", "  #b2xk", "\u00a0# pasted", "\ufeff" + Marker, "; old", "// older", "#", `"#quoted"`, ";kept"}
	c, err := read(t, strings.Join(lines, "\r\n"), false)
	require.NoError(t, err)
	require.Equal(t, []string{"//Zm9y # kept", "#quoted", ";kept"}, c.Listed)
	_, err = read(t, Marker+"\n# new\n", false)
	require.ErrorContains(t, err, "only comments")
}

func TestSecretKeepsItsNewline(t *testing.T) {
	c, err := read(t, "secret\n", true)
	require.NoError(t, err)
	require.Equal(t, [][]byte{[]byte("secret"), []byte("secret\n")}, c.Keyring())
}

// FuzzParse checks that every valid file still yields the password that Weave Net takes from it.
func FuzzParse(f *testing.F) {
	f.Add("aaaaaaaaaaaaaaaa\nbbbbbbbbbbbbbbbb\n")
	f.Add(Marker + "\n\"a\"")
	f.Fuzz(func(t *testing.T, text string) {
		if c, err := Parse(text); err == nil {
			all := slices.Concat(c.Listed, c.Former)
			require.Contains(t, all, strings.TrimRight(text, "\n"))
			require.NotContains(t, all, "")
			require.LessOrEqual(t, len(c.Listed), maxListed)
		}
	})
}

func FuzzFormat(f *testing.F) {
	for _, p := range []string{"plain", "#x", "; x", Marker, "two\nlines", " ", "\"quoted\"", "\ufeffx", "x\r", "\xff\xfe\x00"} {
		f.Add(p)
	}
	f.Fuzz(func(t *testing.T, p string) {
		if p == "" || p == "other" || len(p) > 500 {
			return
		}
		for _, list := range [][]string{{p}, {"other", p}} {
			c, err := read(t, Format(list), false)
			require.NoError(t, err)
			require.Equal(t, list, c.Listed)
			require.False(t, c.Ambiguous)
		}
	})
}
