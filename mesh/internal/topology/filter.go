package topology

import (
	"crypto/sha256"
	"encoding/binary"
)

const (
	// With these parameters, a filter matches about one in 8,000 of the channels that it does not hold.
	filterHashes          = 6
	filterBytesPerChannel = 3

	// maxFilter leaves half of maxDetails to the other fields. With more than 2,730 channels, false matches
	// therefore become more frequent: 5% at 10,000 channels.
	maxFilter = 8 << 10
)

// A ChannelKey holds the hashes of a channel's name.
type ChannelKey [filterHashes]uint32

// KeyOf returns the key of a channel.
func KeyOf(channel []byte) (key ChannelKey) {
	sum := sha256.Sum256(channel)
	for i := range key {
		key[i] = binary.BigEndian.Uint32(sum[4*i:])
	}
	return key
}

// A ChannelFilter is a Bloom filter of the channels that a peer has joined. The empty filter stands for a
// peer whose channels are unknown, and matches every channel.
type ChannelFilter string

// NewChannelFilter returns the filter of some channels. It is never empty.
func NewChannelFilter(keys []ChannelKey) ChannelFilter {
	bits := make([]byte, min(1+filterBytesPerChannel*len(keys), maxFilter))
	for _, key := range keys {
		for _, hash := range key {
			index, mask := filterBit(hash, len(bits))
			bits[index] |= mask
		}
	}
	return ChannelFilter(bits)
}

// Matches reports whether the peer may have joined a channel.
func (f ChannelFilter) Matches(key ChannelKey) bool {
	if f == "" {
		return true
	}

	for _, hash := range key {
		if index, mask := filterBit(hash, len(f)); f[index]&mask == 0 {
			return false
		}
	}
	return true
}

// filterBit returns the position of a hash in a filter of size bytes.
func filterBit(hash uint32, size int) (index uint32, mask byte) {
	return hash / 8 % uint32(size), 1 << (hash % 8)
}
