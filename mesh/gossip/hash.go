package gossip

import "bytes"

// hashSize is the length of the digests that a Map and a State give to the bus. Each is a truncated SHA-256.
const hashSize = 16

// unlessEqual is the Diff of a state whose digest is a single hash, and so cannot say which parts differ.
func unlessEqual(state DigestData, digest []byte) Data {
	if bytes.Equal(state.Digest(), digest) {
		return nil
	}
	return state
}
