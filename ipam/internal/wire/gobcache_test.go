package wire

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/overweave/overweave/ipam/internal/addr"
	"github.com/overweave/overweave/ipam/internal/ring"
	"github.com/overweave/overweave/ipam/internal/vectortest"
	"github.com/overweave/overweave/mesh/peer"
)

// stateOfThree returns the gossip of a small cluster.
func stateOfThree() []byte {
	r := ring.Divide(addr.FromPrefix(netip.MustParsePrefix("10.32.0.0/12")), []peer.Name{1, 2, 3})
	return new(Gob).EncodeState(State{Now: 7, Nicknames: map[peer.Name]string{1: "one", 2: "two", 3: "three"}, Ring: r, CopyOf: 2})
}

// TestCachedDecoders checks that a codec which has read other messages, intact and damaged, returns the same as a new one.
func TestCachedDecoders(t *testing.T) {
	messages := [][]byte{stateOfThree()}
	for _, x := range loadVectors(t).Gob {
		messages = append(messages, vectortest.Unhex(t, x.Hex))
	}
	var codec Gob
	var readers sync.WaitGroup
	for seed := range uint64(3) {
		readers.Go(func() {
			r := rand.New(rand.NewPCG(seed, 0))
			for range 500 {
				b := bytes.Clone(messages[r.IntN(len(messages))])
				switch at := r.IntN(len(b)); r.IntN(6) {
				case 0:
					b = b[:at]
				case 1:
					b[at] = byte(r.Uint32())
				case 2:
					b = append(b, b[at:]...)
				}
				want, wantErr := new(Gob).DecodeState(b)
				got, err := codec.DecodeState(b)
				if (err == nil) != (wantErr == nil) || !reflect.DeepEqual(want, got) {
					t.Errorf("message %x: got %+v, %v; want %+v, %v", b, got, err, want, wantErr)
				}
			}
		})
	}
	readers.Wait()
}

func TestDefinitionsAreCompiledOnce(t *testing.T) {
	b := stateOfThree()
	var codec Gob
	cached := testing.AllocsPerRun(20, func() { _, _ = codec.DecodeState(b) })
	fresh := testing.AllocsPerRun(20, func() { _, _ = new(Gob).DecodeState(b) })
	require.Less(t, cached, fresh/5)
}

func TestDecoderCacheIsBounded(t *testing.T) {
	var c decoderCache
	var got struct{ Text string }
	for i := range 3 * maxDecoders { // each with other definitions
		fields := []reflect.StructField{{Name: "Text", Type: reflect.TypeFor[string]()}, {Name: fmt.Sprint("F", i), Type: reflect.TypeFor[int]()}}
		require.NoError(t, c.decode(EncodeGob(reflect.New(reflect.StructOf(fields)).Interface()), &got))
		require.NotEmpty(t, c.idle)
		require.LessOrEqual(t, len(c.idle), maxDecoders)
	}
	clear(c.idle)
	long := EncodeGob(struct{ Text string }{strings.Repeat("x", maxDecoded/2)})
	for _, cached := range []int{1, 0, 1} {
		require.NoError(t, c.decode(long, &got))
		require.Len(t, c.idle, cached)
	}
}

func BenchmarkDecodeState(b *testing.B) {
	msg, codec := stateOfThree(), new(Gob)
	for name, get := range map[string]func() *Gob{"first": func() *Gob { return new(Gob) }, "cached": func() *Gob { return codec }} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				if _, err := get().DecodeState(msg); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
