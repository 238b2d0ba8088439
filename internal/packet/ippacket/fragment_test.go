package ippacket

import (
	"slices"
	"testing"

	"github.com/overweave/overweave/internal/packet/ether"
)

// FuzzFragmenter checks that the fragments fit, and that they hold the whole payload. The vectors of Weave Net are
// tested in package sleeve/internal/packet.
func FuzzFragmenter(f *testing.F) {
	packet := slices.Concat([]byte{0x45, 0, 0x03, 0xe8}, make([]byte, 996))
	f.Add(slices.Concat(make([]byte, 12), []byte{0x08, 0}, packet), 500)
	f.Add(slices.Concat(make([]byte, 12), []byte{0x81, 0, 0, 1, 0x08, 0}, packet), 68)
	f.Fuzz(func(t *testing.T, frame []byte, mtu int) {
		if mtu < 68 || mtu > MaxIP {
			return
		}
		pieces, ok := NewFragmenter(frame, mtu)
		if !ok {
			return
		}
		want, got := len(pieces.rest), 0
		for range len(frame) {
			b, more := pieces.AppendNext(nil)
			if !more {
				break
			}
			p, ok := parseIPv4At(b, pieces.at)
			if !ok || len(b) > max(mtu+ether.HeaderLen, minFrame) {
				t.Fatal("bad fragment")
			}
			payload, _ := p.payload()
			got += len(payload)
		}
		if got != want {
			t.Fatalf("%d bytes of %d", got, want)
		}
	})
}
