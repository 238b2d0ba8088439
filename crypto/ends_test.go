package crypto

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// TestSessionsOfEqualCode has two ends run the same code: each opens what the other seals, and no nonce is used twice.
func TestSessionsOfEqualCode(t *testing.T) {
	password, message := []byte("a long password"), []byte("the same message at both ends")
	for range 50 {
		var pairs [2]KeyPair
		for i := range pairs {
			var err error
			pairs[i], err = GenerateKeyPair()
			require.NoError(t, err)
		}
		var datagrams, messages [2][]byte
		var openers [2]*DatagramOpener
		var streams [2]*StreamOpener
		for i, own := range pairs {
			remote := pairs[1-i].Public()
			sealer, opener, err := own.DatagramSession(remote[:], password)
			require.NoError(t, err)
			datagrams[i], openers[i] = sealer.Seal(nil, DontFragment, message), opener
			stream, in, err := own.StreamSession(remote[:], password)
			require.NoError(t, err)
			messages[i], streams[i] = stream.Seal(nil, message), in
		}
		require.NotEqual(t, datagrams[0], datagrams[1], "the same nonce at both ends")
		require.NotEqual(t, messages[0], messages[1], "the same nonce at both ends")
		for i := range pairs {
			got, _, err := openers[i].Open(nil, datagrams[1-i])
			require.NoError(t, err)
			require.Equal(t, message, got)
			_, _, err = openers[i].Open(nil, datagrams[i])
			require.ErrorIs(t, err, ErrOpen, "an end must not take its own datagrams")
			got, err = streams[i].Open(nil, messages[1-i])
			require.NoError(t, err)
			require.Equal(t, message, got)
		}
	}
}

func TestSessionRefusals(t *testing.T) {
	one, err := GenerateKeyPair()
	require.NoError(t, err)
	two, err := GenerateKeyPair()
	require.NoError(t, err)
	own, remote := one.Public(), two.Public()
	_, _, err = one.DatagramSession(own[:], nil)
	require.ErrorIs(t, err, ErrBadPublicKey)
	_, _, err = one.DatagramSession(nil, nil)
	require.ErrorIs(t, err, ErrBadPublicKey)
	_, _, err = KeyPair{}.StreamSession(remote[:], nil)
	require.ErrorContains(t, err, "key pair is not initialized")
	_, _, err = one.DatagramSession(remote[:], nil)
	require.NoError(t, err)
	copied := one
	_, _, err = copied.DatagramSession(remote[:], nil)
	require.ErrorIs(t, err, ErrKeyPairUsed)
	_, _, err = copied.StreamSession(remote[:], nil)
	require.NoError(t, err, "streams have nonces of their own")
	_, _, err = one.StreamSession(remote[:], nil)
	require.ErrorIs(t, err, ErrKeyPairUsed)
}
