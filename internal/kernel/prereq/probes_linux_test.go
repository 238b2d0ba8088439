package prereq

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEveryRequirementHasProbe(t *testing.T) {
	for r := none + 1; r < linuxForDatapath; r++ {
		require.True(t, passiveProbes[r] != nil || activeProbe(r) != nil, "%s", r)
	}
}

// TestProbesAgreeWithConfig catches a probe whose request the kernel rejects although it has the feature.
func TestProbesAgreeWithConfig(t *testing.T) {
	h := thisHost()
	if h.config() == "" {
		t.Skip("the kernel's configuration cannot be read")
	}

	p := startProber()
	defer p.close()
	s := surveyor{host: h, found: map[Requirement]*Finding{none: nil}}
	s.probe = func(r Requirement) error {
		err := p.probe(t.Context(), r)
		switch evidence := h.examine(r); {
		case requirements[r].otherwise != "": // the host's setup may get in the way
		case evidence == inKernel:
			require.False(t, isRefusal(err), "%s: %v", r, err)
		case evidence == notBuilt:
			require.Error(t, err, "%s", r)
		}
		return err
	}

	for r := range Requirement(len(requirements)) {
		s.test(r)
	}
}

func TestProbeAfterDeadline(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	p := startProber()
	defer p.close()
	require.Equal(t, errTimeout, p.probe(ctx, Veth))
}

func TestExplainLeavesOtherErrors(t *testing.T) {
	require.NoError(t, Explain(nil, Basics))

	explained := fmt.Errorf("%w; %w", syscall.ENOENT, OpenVSwitch.Missing())
	for _, err := range []error{errors.New("disk full"), syscall.EPERM, explained} {
		require.Equal(t, err, Explain(err, Features()...))
	}

	// Every kernel that runs our tests has these features, so the error must have another cause.
	require.Equal(t, error(syscall.ENOENT), Explain(syscall.ENOENT, Basics))
}
