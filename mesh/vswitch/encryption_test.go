package vswitch_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/mesh/overlay"
	"github.com/overweave/overweave/mesh/vswitch"
)

// slowTunnel is an overlay and its only link, which does not report that it encrypts.
type slowTunnel struct {
	datapathLink
	verifies bool
}

func (slowTunnel) Name() string                                   { return "tunnel" }
func (l slowTunnel) Prepare(overlay.Params) (overlay.Link, error) { return l, nil }
func (slowTunnel) Status() overlay.LinkStatus                     { return overlay.LinkStatus{} }
func (l slowTunnel) VerifiesEncryption() bool                     { return l.verifies }

func TestKernelLinkNeedsToVouchForItsKey(t *testing.T) {
	prepare := func(verifies bool) (*vswitch.Bundle, error) {
		s := newSwitch(t, nil, slowTunnel{datapathLink{&stubLink{}}, verifies})
		p := overlay.Params{Self: peerA, Remote: peerB, Key: &[32]byte{1}, Features: map[string]string{vswitch.FeatureKey: "tunnel"}}
		return s.Prepare(p, func(byte, []byte) error { return nil }, func(overlay.Event) {})
	}

	_, err := prepare(false)
	require.ErrorContains(t, err, "the link does not encrypt")

	b, err := prepare(true)
	require.NoError(t, err)
	b.Close()
}
