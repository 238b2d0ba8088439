package main

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/internal/lab/labtest"
)

// actVariable makes the test binary act as the command.
const actVariable = "QUICKDEMO_TEST_ACT"

func TestMain(m *testing.M) {
	if os.Getenv(actVariable) != "" {
		main()
	}
	labtest.Enter()
	os.Exit(m.Run())
}

func TestDemo(t *testing.T) {
	labtest.Require(t)
	self, err := os.Executable()
	require.NoError(t, err)
	t.Setenv(actVariable, "1")
	out, err := exec.Command(self).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), ", encrypted")
	require.Contains(t, string(out), "c2.weave.local is 10.")
}

func TestNoLargeImports(t *testing.T) {
	out, err := exec.Command("go", "list", "-deps").Output()
	require.NoError(t, err)
	require.Contains(t, string(out), "/internal/core")
	require.NotRegexp(t, `k8s\.io|moby|gvisor`, string(out))
}
