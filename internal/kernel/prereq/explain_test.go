package prereq

import (
	"context"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// Each survey creates a network namespace, which a host cannot afford for every retry of every workload.
func TestExplainerProbesRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		surveys := 0
		missing := []*Finding{{Requirement: NFTNAT, Cause: "no NAT", Remedy: "install it"}}
		e := Explainer{survey: func(_ context.Context, features ...Feature) map[Feature][]*Finding {
			surveys++
			return map[Feature][]*Finding{features[0]: missing}
		}}

		for range 500 {
			err := e.Explain(syscall.ENOENT, Services, Routes)
			require.EqualError(t, err, syscall.ENOENT.Error()+"; no NAT; install it")
		}
		require.Equal(t, 2, surveys)

		missing = nil
		time.Sleep(findingsLifetime)
		require.Equal(t, error(syscall.ENOENT), e.Explain(syscall.ENOENT, Services))
	})
}
