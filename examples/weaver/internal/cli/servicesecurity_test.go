package cli

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/feature/weavenet"
	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/fastdp/node/nodeext"
	"github.com/overweave/overweave/mesh"
)

// dataDirectory returns the flag for a data directory that has the given files.
func dataDirectory(t *testing.T, files map[string]string) (flag string) {
	dir := t.TempDir()
	for name, text := range files {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	return "--db-prefix=" + dir + "/"
}

func TestLevelIsComparedByItsEffect(t *testing.T) {
	const password = "WEAVE_PASSWORD=" + oldSecret + "\nWEAVER_FLAGS=--import= "

	for inherited, want := range map[string]mesh.Security{"": mesh.SecurityPAKE, "legacy": mesh.SecurityLegacy} {
		omitted := installedAs(password + dataDirectory(t, map[string]string{weavenet.LevelFile: inherited})).old
		require.Equal(t, want, omitted.credentials().MinSecurity)

		for _, level := range []mesh.Security{mesh.SecurityNone, mesh.SecurityLegacy, mesh.SecurityPAKE} {
			given := omitted.with(layer{options: oneFlag("min-security", string(level))})
			require.Equal(t, level == want, given.sameDaemon(omitted), "%s and the inherited level %q", level, inherited)
		}
	}
}

func TestUpgradeWithoutPassword(t *testing.T) {
	t.Setenv(protection.PasswordVariable, "")
	settings := "WEAVER_FLAGS=--import= " + dataDirectory(t, nil)

	err := chooseInstall(t, installedAs(settings))
	require.ErrorIs(t, err, protection.ErrNoPassword)
	require.ErrorContains(t, err, "install --config /dev/stdin")

	require.NoError(t, chooseInstall(t, installedAs(settings+" --min-security none")))
	require.NoError(t, chooseInstall(t, installedAs("WEAVER_FLAGS="+dataDirectory(t, map[string]string{weavenet.LevelFile: "none"}))))
}

func TestInstallStoresLabVariable(t *testing.T) {
	t.Setenv(protection.PasswordVariable, "")
	t.Setenv(protection.LabVariable, "1")
	data := dataDirectory(t, nil)

	for _, args := range [][]string{nil, {data, "--import="}} {
		c := installedAs("WEAVER_FLAGS=--import= " + data)
		require.NoError(t, chooseInEnvironment(t, c, args...))

		files, err := c.desiredFiles()
		require.NoError(t, err)
		require.Len(t, files, 1)
		require.Contains(t, string(files[0].Content), "WEAVER_INSECURE=1\n")
	}

	// An upgrade keeps the variable, but new settings do not.
	inLab := "WEAVER_INSECURE=1\nWEAVER_FLAGS=--import= " + data
	require.NoError(t, chooseInstall(t, installedAs(inLab)))
	require.ErrorIs(t, chooseInstall(t, installedAs(inLab), data, "--import="), protection.ErrNoPassword)
}

// A host with state starts with any password, so only the command can refuse a new one.
func TestInstallRefusesNewGuessablePassword(t *testing.T) {
	t.Setenv(protection.PasswordVariable, "")
	data := dataDirectory(t, map[string]string{nodeext.StateFile: "", nodeext.AllocationsFile: ""})
	settings := "WEAVE_PASSWORD=first\nWEAVER_FLAGS=--import= " + data

	require.NoError(t, chooseInstall(t, installedAs(settings), data, "--import=", "--password=first"))
	require.NoError(t, chooseInstall(t, installedAs(settings), data, "--import=", "--password-file", writeFile(t, "# keyring\nfirst\n"+newSecret+"\n")))
	require.ErrorIs(t, chooseInstall(t, installedAs(settings), data, "--import=", "--password=second"), protection.ErrGuessable)
}

// TestRevokeChecksFirst has no daemon, so each of these errors precedes the revocation.
func TestRevokeChecksFirst(t *testing.T) {
	t.Setenv(protection.LabVariable, "")
	dir := t.TempDir()
	keyFile := filepath.Join(dir, "key")
	_, err := createOperatorKey(keyFile)
	require.NoError(t, err)

	common := []string{"--key-file", keyFile, "--http-addr", filepath.Join(dir, "no-daemon")}
	good, weak := writeFile(t, newSecret+"\n"), writeFile(t, "changeme\n")
	identities := writeFile(t, "02::1 "+someKey)

	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"peers", "revoke", "a"}, "or pass --keep-password"},
		{[]string{"peers", "revoke", "a", "--keep-password", "--new-password-file", good}, "contradict"},
		{[]string{"peers", "revoke", "a", "--new-password-file", dir + "/missing"}, "no such file"},
		{[]string{"peers", "revoke", "a", "--new-password-file", good, "--identities", weak}, "--identities: line 1"},
		{[]string{"peers", "revoke", "a", "--new-password-file", weak, "--identities", identities}, "guessable"},
		{[]string{"password", "rotate", "--new-password-file", weak, "--identities", identities}, "guessable"},
		{[]string{"password", "rotate", "--new-password-file", weak, "--identities", identities, "--allow-weak-password"}, "no-daemon"},
	} {
		_, err := weaver(t, append(c.args, common...)...)
		require.ErrorContains(t, err, c.want, c.args)
	}
}
