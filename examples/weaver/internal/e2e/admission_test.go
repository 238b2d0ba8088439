package e2e

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/examples/weaver/internal/problems"
	"github.com/overweave/overweave/fastdp/node/problem"
	"github.com/overweave/overweave/mesh"
)

// newUsersHost returns a host whose daemons have the defaults that users get.
func newUsersHost(t *testing.T) *host {
	h := newHost(t)
	h.env = []string{labVariable + "="}
	h.args = append(h.args, "--mode=bridge")
	return h
}

// runsWith starts and stops a daemon, which must have a level of security and exactly the given problems with it.
// The level is empty without a password.
func (h *host) runsWith(level mesh.Security, want []string, args ...string) {
	h.t.Helper()
	daemon := h.start(args...)
	r := h.report()
	end(h.t, daemon, syscall.SIGTERM)

	var listed []string
	for _, p := range r.Problems {
		if slices.Contains([]problem.Code{problem.SecurityLowered, problems.ProtectionWeak.Code, problems.ProtectionMissing.Code}, p.Code) {
			listed = append(listed, string(p.Code))
		}
	}
	require.Equal(h.t, level, r.Router.MinSecurity)
	require.ElementsMatch(h.t, want, listed)
}

var (
	isLowered = []string{"security-lowered"}
	isWeak    = []string{"protection-weak"}
	isMissing = []string{"protection-missing"}
)

func TestNewHostNeedsAGoodPassword(t *testing.T) {
	t.Parallel()
	h := newUsersHost(t)

	h.fails("pass --min-security none")
	h.fails("--password is empty, so no password is set", "--password=")
	h.fails("no password is set", "--min-security=legacy")
	h.fails("no password is set", "--replace-weave-net")

	// Neither a reset nor a start that fails makes the host an old host.
	reset := h.Command(t.Context(), weaverPath(t), "reset", "--db-prefix", filepath.Join(h.dir, "db-"), "--http-addr", h.socket())
	require.NoError(t, reset.Run())
	h.fails("192.0.2.1", "--password="+rand.Text(), "--status-addr=192.0.2.1:6782")

	// A service manager repeats the start, so a refusal must leave nothing that looks like state.
	for range 2 {
		h.fails("--allow-weak-password", "--password=${WEAVE_PASSWORD}")
	}

	h.runsWith(mesh.SecurityPAKE, isWeak, "--password=x", "--allow-weak-password")
	h.runsWith(mesh.SecurityPAKE, isMissing, "--password=x")
	h.runsWith(mesh.SecurityPAKE, nil, "--password="+rand.Text())
	h.runsWith(mesh.SecurityLegacy, isLowered, "--password="+rand.Text(), "--min-security=legacy")
	h.runsWith("", isLowered, "--min-security=none")
	h.runsWith("", slices.Concat(isLowered, isLowered), "--min-security=none", "--allow-workload-peers")
	h.fails("no password is set")
}

func TestTakeoverKeepsTheLevelOfWeaveNet(t *testing.T) {
	t.Parallel()

	t.Run("with a password", func(t *testing.T) {
		h := newUsersHost(t)
		file := h.writeWeaveData(0x020000000200)
		password := "--password=" + rand.Text()

		h.runsWith(mesh.SecurityLegacy, slices.Concat(isLowered, isMissing), "--password=x", "--import", file)
		h.runsWith(mesh.SecurityLegacy, isLowered, password)
		h.fails("password")
		h.runsWith(mesh.SecurityLegacy, isLowered, password)

		h.runsWith(mesh.SecurityPAKE, nil, password, "--min-security=pake")
		h.runsWith(mesh.SecurityPAKE, nil, password, "--import", file)
		require.NoFileExists(t, filepath.Join(h.dir, "db-min-security"))
	})

	t.Run("without addresses", func(t *testing.T) {
		h := newUsersHost(t)
		h.args = append(h.args, "--ipalloc-range=", "--import", h.writeWeaveData(0x020000000200))

		h.runsWith(mesh.SecurityLegacy, isLowered, "--password="+rand.Text())
		h.runsWith(mesh.SecurityPAKE, nil, "--password="+rand.Text(), "--min-security=pake")
		h.fails("password")
	})

	t.Run("without a password", func(t *testing.T) {
		h := newUsersHost(t)
		h.runsWith("", isLowered, "--import", h.writeWeaveData(0x020000000200))
		h.runsWith("", isLowered)

		// The first start may have lacked the password by mistake.
		h.runsWith(mesh.SecurityLegacy, isLowered, "--password="+rand.Text())
		h.fails("password")
	})
}

func TestPasswordLeavesTheCommandLine(t *testing.T) {
	t.Parallel()
	h := newUsersHost(t)
	password := rand.Text()

	// The daemon would refuse the file's password, if that took precedence.
	config := filepath.Join(h.dir, "config.yaml")
	require.NoError(t, os.WriteFile(config, []byte("password: x\n"), 0o600))

	daemon := h.start("--config", config, "--password=overridden", "--password", password, "--nickname=after")
	r := h.report()
	require.True(t, r.Router.Encryption)
	require.Equal(t, "after", r.Router.Nickname)

	args, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", daemon.Process.Pid))
	require.NoError(t, err)
	require.Contains(t, string(args), "--nickname=after")
	require.NotContains(t, string(args), password)
}

func TestPublicPasswordIsRefused(t *testing.T) {
	t.Parallel()
	h := newUsersHost(t)

	dir, err := os.MkdirTemp("/tmp", "") // the parents of other temporary directories may be private
	require.NoError(t, err)
	defer os.RemoveAll(dir)
	require.NoError(t, os.Chmod(dir, 0o755))

	file, config := filepath.Join(dir, "password"), filepath.Join(dir, "config.yaml")
	for path, text := range map[string]string{file: rand.Text(), config: "password: " + rand.Text()} {
		require.NoError(t, os.WriteFile(path, []byte(text+"\n"), 0o600))
		require.NoError(t, os.Chmod(path, 0o644))
	}

	h.fails("chmod 600 "+file, "--password-file", file)
	h.fails("chmod 600 "+config, "--config", config)
	h.runsWith(mesh.SecurityPAKE, nil, "--config", config, "--password", rand.Text())
	h.runsWith(mesh.SecurityPAKE, isMissing, "--password-file", file)
}
