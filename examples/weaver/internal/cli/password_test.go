package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/addon"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/mesh"
	"github.com/overweave/overweave/mesh/keyring"
	"github.com/overweave/overweave/mesh/peer"
)

var someKey = strings.Repeat("ab", 32)

func TestSecurityFlags(t *testing.T) {
	t.Setenv(protection.PasswordVariable, "")
	c, err := parseLaunch("--password-file", writeFile(t, "# keyring\nnew\nold\n"), "--min-security", " PAKE", "--operator-key", someKey+"\n")
	require.NoError(t, err)
	require.Equal(t, "new", string(c.Password))
	require.Equal(t, "old", string(c.MorePasswords[0]))
	require.Equal(t, mesh.SecurityPAKE, c.MinSecurity)
	require.Equal(t, someKey, c.Security.Operator.String())
	for flag, want := range map[string]string{
		"--min-security=high": "valid: none, legacy, pake", "--operator-key=operator.pem": "64 hexadecimal digits",
	} {
		_, err := parseLaunch(flag)
		require.ErrorContains(t, err, want)
	}

	t.Setenv(protection.PasswordVariable, "when the pod started")
	t.Setenv(secretVariable, writeFile(t, "now\n"))
	c, _, err = clusterConfig(addon.Environment{}, nil)
	require.NoError(t, err)
	require.Equal(t, "now", string(c.Password))
	require.Equal(t, [][]byte{[]byte("now\n")}, c.MorePasswords, "Weave Net keeps the newline")
}

func TestOperatorKeyFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "key")
	created, err := createOperatorKey(path)
	require.NoError(t, err)
	read, err := readOperatorKey(path)
	require.NoError(t, err)
	require.Equal(t, created, read)
	_, err = readOperatorKey(writeFile(t, someKey))
	require.ErrorContains(t, err, "not an unencrypted Ed25519 private key")
}

func TestFindPeer(t *testing.T) {
	one, two, three := peer.Identity{Name: 1, Key: peer.Key{1}}, peer.Identity{Name: 2, Key: peer.Key{2}}, peer.Identity{Name: 3, Key: peer.Key{3}}
	known := keyring.Survey{
		Peers:   []keyring.Peer{{Identity: one, Nickname: "web"}, {Identity: two, Nickname: one.Name.String()}, {Nickname: "db"}, {Nickname: "db"}},
		Revoked: []peer.Identity{three},
	}
	for text, want := range map[string]peer.Identity{" Web": one, one.Name.String(): one, three.Name.String(): three, "00:00:00:00:00:04": {Name: 4}} {
		got, err := findPeer(known, text)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	for text, want := range map[string]string{"db": "2 peers have the nickname", "": "unknown peer", "mail": "unknown peer"} {
		_, err := findPeer(known, text)
		require.ErrorContains(t, err, want)
	}
}

func TestFindRevoked(t *testing.T) {
	away := func(name peer.Name, nickname string) keyring.Peer {
		return keyring.Peer{Identity: peer.Identity{Name: name}, Nickname: nickname, Problem: offline}
	}
	known := keyring.Survey{
		Peers:   []keyring.Peer{away(1, "web"), away(2, "web"), away(3, "db"), away(4, "db"), away(5, "mail")},
		Revoked: []peer.Identity{{Name: 2}, {Name: 3}, {Name: 4}},
	}

	got, err := findRevoked(known, "web")
	require.NoError(t, err)
	require.Equal(t, peer.Name(2), got)

	for text, want := range map[string]string{"db": "2 peers have the nickname", "mail": "is not revoked", "shop": "unknown peer"} {
		_, err := findRevoked(known, text)
		require.ErrorContains(t, err, want)
	}
}

func FuzzIdentities(f *testing.F) {
	f.Add("# comment\n\n02::1  " + someKey + "  host 1\n02::1 " + someKey)
	f.Add("02::1 " + someKey + "\n02::1 " + strings.Repeat("cd", 32))
	f.Add("02::1")
	f.Fuzz(func(t *testing.T, text string) {
		list, err := parseIdentities(text)
		require.Equal(t, err != nil, len(list) == 0)
		for i, id := range list {
			require.False(t, hasName(list[:i], id.Name))
		}
	})
}
